// The logins to registries that a namespace keeps for its images. No password is ever read back.

import { polled } from '../api/admin.js';
import { request, requestJson } from '../api/http.js';
import { inNamespace, knowsRules, may, ownNamespace, pathPart } from '../api/kube.js';
import { minute, quote, seconds } from '../core/format.js';
import { loading } from '../core/frame.js';
import { html } from '../core/html.js';
import { chapter, note, rowButtons, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { beside, field } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, caution, none } from '../parts/pieces.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @typedef {{registry: string, username: string, storedBy: string, storedAt?: string, isAutomatic: boolean}} Login */

/** @param {string[]} parts A namespace, and perhaps a registry. */
const pathOf = (...parts) => `/logins/${parts.map(pathPart).join('/')}`;

export function logins() {
  const namespace = ownNamespace();
  const mayDo = (/** @type {string} */ verb) => may(verb, { kind: 'Login.pontoon.io', plural: 'logins', namespace, name: '' });
  const title = `Registry credentials for ${namespace}`;
  const others = 'Credentials are stored per namespace. You can switch namespaces in the top bar.';
  if (!mayDo('list')) return chapter(title, knowsRules(namespace) ? note(`You don’t have permission to view these. ${others}`) : loading);

  /** @type {Loaded<{logins: Login[]}>} */
  const { value, error, reload } = polled(pathOf(namespace));
  if (!value) return chapter(title, awaited(error));
  const cells = value.logins.map(({ registry, username, storedBy, storedAt, isAutomatic }) => [
    html`<b class="long">${registry}</b>`, html`<span class="long">${username}</span>`, minute(seconds(storedAt)) || none,
    html`<span class="long">${storedBy || none}</span>${isAutomatic ? html`<small>Saved from docker login by pontoon deploy</small>` : ''}`,
    rowButtons(mayDo('delete') ? actionButton(remove(namespace, registry, reload), '', registry) : '')]);
  return chapter(title, html`${cells.length ? table(['Registry', 'User', 'Stored', 'By', ''], cells) : ''}
    ${note(`${cells.length ? '' : 'No credentials yet. '}Registry credentials let your stacks and builds pull private images. ${others}`)}`,
  mayDo('update') ? actionButton(add(namespace, value.logins, reload), 'primary') : '');
}

/** @param {string} namespace @param {Login[]} all @param {() => void} reload @returns {Action} */
function add(namespace, all, reload) {
  const values = { registry: '', username: '', password: '' };
  return {
    label: 'Add credentials', verb: 'Save', title: `Add credentials to ${namespace}`,
    body() {
      const old = all.find(({ registry }) => registry === values.registry);
      return html`${field('Registry', values, 'registry', {
          isRequired: true, isFirst: true, pattern: '(?!.*://)[^\\s.\\/]\\S*', example: 'ghcr.io',
          hint: 'The hostname, without https://. Add a path, such as ghcr.io/team, to only match images under that path.',
        })}
        ${beside(field('User', values, 'username', { isRequired: true }),
          field('Token or password', values, 'password', { type: 'password', isRequired: true, hint: 'Use a pull-only token.' }))}
        ${old && html`<p class="long">${mark('warning', `This replaces the credentials for ${old.username}.`)}</p>`}`;
    },
    command: () => `pontoon registry login ${quote(values.registry || 'REGISTRY')}${inNamespace(namespace)}`
      + ` --username ${quote(values.username || 'USER')} --password-stdin < FILE`,
    async run() {
      const { registry, username, password } = values;
      /** @type {{warning?: string}} */
      const { warning } = await requestJson(pathOf(namespace, registry), { method: 'PUT', json: { username, password } });
      reload();
      if (!warning) return `Saved the credentials for ${registry}`;
      return { title: 'Saved, but not verified', view: html`${caution(warning)}<p>Check that ${registry} is the right address.</p>` };
    },
  };
}

/** @param {string} namespace @param {string} registry @param {() => void} reload @returns {Action} */
const remove = (namespace, registry, reload) => ({
  label: 'Remove', title: `Remove the credentials for ${registry}?`, isDangerous: true,
  body: () => html`<p>Running replicas aren’t affected, but nodes will no longer be able to pull private images for ${namespace} from this registry.</p>`,
  command: () => `pontoon registry logout ${quote(registry)}${inNamespace(namespace)}`,
  async run() {
    await request(pathOf(namespace, registry), { method: 'DELETE' });
    reload();
    return `Removed the credentials for ${registry}`;
  },
});
