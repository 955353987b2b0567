// The users who have a certificate or a role from `pontoon user add`, and their invitations.

import { adminPath, polled } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { link } from '../api/live.js';
import { flags, minute, quote, seconds } from '../core/format.js';
import { asError } from '../core/frame.js';
import { html } from '../core/html.js';
import { route } from '../core/route.js';
import { chapter, note, rowButtons, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, more, pick } from '../parts/form.js';
import { awaited, caution, copyable, failure, none, saveFile } from '../parts/pieces.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @typedef {{name: string, namespace: string | null}} Role */
/** @typedef {{name: string, groups: string[], roles: Role[], expires: string | null}} User */
/** @typedef {{name: string, description: string, notice: string | null}} RoleReach */
/** @typedef {{url: string, expires: string}} Invitation */

const LINK_SECONDS = 3 * 86_400;

/** @param {Role} role */
const roleWords = ({ name, namespace }) => `${name} in ${namespace || 'the whole cluster'}`;

export function users() {
  /** @type {Loaded<{users: User[]}>} */
  const { value, error, reload } = polled(adminPath('users'), 15_000);
  if (!value) return awaited(error);
  const cells = value.users.map((user) => [
    html`<b class="long">${user.name}</b>${user.groups.length ? html`<small>in ${user.groups.join(', ')}</small>` : ''}`,
    user.roles.length ? user.roles.map((role) => html`<div>${roleWords(role)}</div>`) : none,
    user.expires ? `until ${minute(seconds(user.expires)).slice(0, 10)}` : none,
    rowButtons(actionButton(newLink(user.name), '', `for ${user.name}`), actionButton(remove(user, reload), '', user.name))]);
  return chapter('Users', cells.length ? table(['User', 'Roles', 'Kubeconfig', ''], cells)
    : note('Only the administrator has access. An invited user gets a role, a sign-in link, and a kubeconfig.'),
  actionButton(invite(value.users, reload), 'primary'));
}

/** @param {string} user @returns {Promise<Invitation>} */
const invitation = (user) => requestJson(adminPath('page-links'), { method: 'POST', json: { user, valid: LINK_SECONDS } });

/** @param {string} name */
const linkCommand = (name) => `pontoon ui --user ${quote(name)} --valid 3d`;

/** @param {string} name @param {Invitation} invitation */
const linkView = (name, { url, expires }) =>
  html`<p>Send this link to ${name}. They can use it once before ${minute(seconds(expires))}, in a browser or with <code>pontoon login LINK</code>.</p>${copyable(url, 'link')}`;

/** @param {User[]} all @param {() => void} reload @returns {Action} */
function invite(all, reload) {
  const values = { name: '', role: 'pontoon:deployer', namespace: route.params.ns || 'default', group: '' };
  let roles = [[values.role]];
  const namespaces = [...new Set([...(link.cluster?.namespaces ?? []), values.namespace])].map((name) => [name]);
  return {
    label: 'Invite a user', verb: 'Invite', title: 'Invite a user',
    body() {
      /** @type {Loaded<{roles: RoleReach[]}>} */
      const { value, error } = polled(adminPath('users/roles', { namespace: values.namespace }), 60_000);
      roles = value?.roles.map(({ name }) => [name]) ?? roles;
      const reach = value?.roles.find(({ name }) => name === values.role);
      const before = all.find(({ name }) => name === values.name)?.roles.map(roleWords);
      const after = new Set([...(before ?? []), roleWords({ name: values.role, namespace: values.namespace })]);
      return html`${field('Name', values, 'name', { isRequired: true, isFirst: true, example: 'eve@example.com' })}
        ${beside(pick('Role', values, 'role', roles), pick('Namespace', values, 'namespace', [...namespaces, ['', 'The whole cluster']]))}
        <div aria-live="polite">${reach ? html`${note(reach.description)}${caution(reach.notice)}` : awaited(error)}</div>
        ${more('More options', field('Group', values, 'group', { hint: 'The user also gets the roles of this group.' }))}
        ${before && html`${note(`${values.name} already exists, and will keep their other roles.`)}${difference(before.join('\n'), [...after].join('\n'))}`}`;
    },
    command: () => `pontoon user add ${quote(values.name || 'NAME')}${flags({ role: values.role, namespace: values.namespace, group: values.group })}\n${linkCommand(values.name || 'NAME')}`,
    async run() {
      const { name, role, namespace, group } = values;
      const json = { name, role, namespace: namespace || undefined, group: group || undefined };
      /** @type {{kubeconfig: string, otherGroups: string[], notice?: string, warning?: string}} */
      const { kubeconfig, otherGroups, notice, warning } = await requestJson(adminPath('users'), { method: 'POST', json });
      reload();
      // The kubeconfig cannot be fetched again, so it is shown in any case.
      const shown = await invitation(name).then((its) => linkView(name, its), (error) => failure(asError(error)));
      return {
        title: `${name} is invited`,
        view: html`${caution(notice)}${caution(warning)}${shown}<p>For <code>kubectl</code>, send the kubeconfig, too. It is not shown again.</p>
          ${otherGroups.length ? caution(`Unlike the link, this kubeconfig isn’t in ${otherGroups.join(', ')}. For one that is, invite ${name} again with that group`) : ''}
          <div class="buttons"><button @click=${() => saveFile(`${name}.yaml`, [kubeconfig])}>Save the kubeconfig</button></div>`,
      };
    },
  };
}

/** @param {string} name @returns {Action} */
const newLink = (name) => ({
  label: 'New link', verb: 'Create link', title: `A new link for ${name}`,
  body: () => html`<p>This one-time link signs in as ${name}, with the same roles and groups, and expires in three days.</p>`,
  command: () => linkCommand(name),
  run: async () => ({ title: `The link for ${name}`, view: linkView(name, await invitation(name)) }),
});

/** @param {User} user @param {() => void} reload @returns {Action} */
const remove = ({ name }, reload) => ({
  label: 'Remove', title: `Remove ${name}?`, isDangerous: true,
  body: () => html`<p>This revokes the user’s kubeconfigs, sessions and sign-in links, and removes the roles they were invited with.</p>`,
  command: () => `pontoon user rm ${quote(name)}`,
  async run() {
    /** @type {{otherBindings: string[], warning?: string}} */
    const { otherBindings, warning } = await requestJson(adminPath(`users/${encodeURIComponent(name)}`), { method: 'DELETE' });
    reload();
    const kept = otherBindings.length ? `A new user of this name would get the roles of ${otherBindings.join(', ')}` : '';
    return kept || warning ? { title: `Removed ${name}`, view: html`${caution(warning)}${caution(kept)}` } : `Removed ${name}`;
  },
});
