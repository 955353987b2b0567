// The users who have a certificate or a role from `pontoon user add`, and their invitations.

import { adminPath, polled } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { link } from '../api/live.js';
import { flags, minute, quote, seconds } from '../core/format.js';
import { asError } from '../core/frame.js';
import { html } from '../core/html.js';
import { chapter, note, rowButtons, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, pick } from '../parts/form.js';
import { awaited, copyable, failure, none, saveFile } from '../parts/pieces.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Invitation } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @typedef {{name: string, namespace: string | null}} Role */
/** @typedef {{name: string, groups: string[], roles: Role[], expires: string | null}} User */

/** @type {Record<string, string>} */
const ROLES = {
  view: 'Can view apps and logs, but not Secrets or stacks.',
  edit: 'Can also change apps, read Secrets and open terminals.',
  admin: 'Can also grant permissions to others.',
  'cluster-admin': 'Can do everything.',
};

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
const invitation = (user) => requestJson('/ui/invitations', { method: 'POST', json: { user } });

/** @param {string} name */
const linkCommand = (name) => `pontoon ui --user ${quote(name)} --valid 3d`;

/** @param {string} name @param {Invitation} invitation */
const linkView = (name, { url, expires }) =>
  html`<p>Send this link to ${name}. They can use it once before ${minute(seconds(expires))}, in a browser or with <code>pontoon login LINK</code>.</p>${copyable(url, 'link')}`;

/** @param {User[]} all @param {() => void} reload @returns {Action} */
function invite(all, reload) {
  const values = { name: '', role: 'view', namespace: '' };
  const namespaces = [['', 'The whole cluster'], ...(link.cluster?.namespaces ?? []).map((name) => [name])];
  return {
    label: 'Invite a user', verb: 'Invite', title: 'Invite a user',
    body() {
      const before = all.find(({ name }) => name === values.name)?.roles.map(roleWords);
      const after = new Set([...(before ?? []), roleWords({ name: values.role, namespace: values.namespace })]);
      return html`${field('Name', values, 'name', { isRequired: true, isFirst: true, example: 'eve@example.com' })}
        ${beside(pick('Role', values, 'role', Object.keys(ROLES).map((role) => [role]), ROLES[values.role]), pick('Namespace', values, 'namespace', namespaces))}
        ${before && html`${note(`${values.name} already exists, and will keep their other roles.`)}${difference(before.join('\n'), [...after].join('\n'))}`}`;
    },
    command: () => `pontoon user add ${quote(values.name || 'NAME')}${flags({ role: values.role, namespace: values.namespace })}\n${linkCommand(values.name || 'NAME')}`,
    async run() {
      const { name, role, namespace } = values;
      /** @type {{kubeconfig: string, notice?: string}} */
      const { kubeconfig, notice } = await requestJson(adminPath('users'), { method: 'POST', json: { name, role, namespace: namespace || undefined } });
      reload();
      // The kubeconfig cannot be fetched again, so it is shown in any case.
      const shown = await invitation(name).then((its) => linkView(name, its), (error) => failure(asError(error)));
      return {
        title: `${name} is invited`,
        view: html`${notice ? note(`Note that ${notice}.`) : ''}${shown}<p>For <code>kubectl</code>, send the kubeconfig, too. It is not shown again.</p>
          <div class="buttons"><button @click=${() => saveFile(`${name}.yaml`, [kubeconfig])}>Save the kubeconfig</button></div>`,
      };
    },
  };
}

/** @param {string} name @returns {Action} */
const newLink = (name) => ({
  label: 'New link', verb: 'Create link', title: `A new link for ${name}`,
  body: () => html`<p>This one-time link signs in as ${name}, and expires in three days.</p>`,
  command: () => linkCommand(name),
  run: async () => ({ title: `The link for ${name}`, view: linkView(name, await invitation(name)) }),
});

/** @param {User} user @param {() => void} reload @returns {Action} */
const remove = ({ name }, reload) => ({
  label: 'Remove', title: `Remove ${name}?`, isDangerous: true,
  body: () => html`<p>This revokes the user’s kubeconfigs, sessions and sign-in links, and removes the roles they were invited with.</p>`,
  command: () => `pontoon user rm ${quote(name)}`,
  async run() {
    /** @type {{otherBindings: string[]}} */
    const { otherBindings } = await requestJson(adminPath(`users/${encodeURIComponent(name)}`), { method: 'DELETE' });
    reload();
    if (!otherBindings.length) return `Removed ${name}`;
    return { title: `Removed ${name}`, view: html`<p>A new user of this name would get the roles of ${otherBindings.join(', ')}.</p>` };
  },
});
