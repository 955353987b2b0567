// Has a stack follow a branch. The repository's credentials go into a Secret that the stack owns.

import { request } from '../api/http.js';
import { may, patch, pathOf } from '../api/kube.js';
import { changeStack, findStack, randomText } from '../api/stacks.js';
import { flags, quote } from '../core/format.js';
import { html } from '../core/html.js';
import { difference } from '../parts/editor.js';
import { beside, field, more } from '../parts/form.js';

/** @import { StackSpec } from '../api/stacks.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { OpenStack } from './change.js' */

/** @param {string} name */
const secretRef = (name) => ({ kind: 'Secret', namespace: 'default', name });

/** @param {Values} values @param {boolean} isChange */
export function gitFields(values, isChange) {
  const tokenHint = isChange ? 'Empty keeps the present one, unless the repository is another.' : 'For a private repository. Use one that can only read.';
  const mayKeep = may('create', secretRef(''));
  return html`${field('Repository', values, 'url', {
      isRequired: true, isFirst: isChange, pattern: 'https?://\\S+', example: 'https://git.example.com/me/shop.git',
      hint: 'With a Compose file or a Dockerfile. The cluster builds and deploys each new commit.',
    })}
    ${beside(field('Branch', values, 'branch', { hint: 'Empty for the default branch.' }),
      mayKeep ? field('Token', values, 'password', { type: 'password', hint: tokenHint }) : '')}
    ${more('Directory, user and certificate', field('Directory in the repository', values, 'directory'),
      mayKeep ? [field('User of the token', values, 'username', { example: 'git' }),
        field('Certificate of the server’s own authority', values, 'ca', { type: 'lines' })] : '')}`;
}

/** @param {string} name @param {Values} values */
export const gitCommand = (name, { url, branch, directory, username, password, ca, host, port }) => `pontoon deploy${flags({
  git: url || 'URL', branch, name, 'git-user': username, 'git-token-file': password && 'FILE', 'git-ca': ca && 'FILE', host, port,
})}${directory ? ` ${quote(directory)}` : ''}`;

/** @param {string} name @param {Values} values @param {'existing' | 'new'} which @param {(spec: StackSpec) => void} [change] */
export async function follow(name, { url, branch, directory, username, password, ca }, which, change) {
  const credentials = Object.fromEntries(Object.entries({ username, password, 'ca.crt': ca }).filter(([, value]) => value));
  const present = which === 'new' ? undefined : (await findStack(name))?.spec.git;
  // The credentials of one repository are not sent to another.
  const same = present?.url === url ? present : undefined;
  const hasCredentials = Object.keys(credentials).length > 0;
  const created = hasCredentials && !same?.secretName ? `${name.replaceAll('_', '-')}-git-${randomText().slice(0, 6)}` : '';
  if (created) await request(pathOf(secretRef('')), { method: 'POST', json: { metadata: { name: created }, stringData: credentials } });
  else if (hasCredentials) await patch(pathOf(secretRef(same?.secretName ?? '')), { stringData: credentials });

  const { metadata: { uid } } = await changeStack(name, (spec) => {
    spec.git = { app: present?.app, ...same, url, branch, directory, secretName: created || same?.secretName, request: randomText() };
    change?.(spec);
  }, which).catch(async (error) => {
    if (created) await request(pathOf(secretRef(created)), { method: 'DELETE' }).catch(() => undefined);
    throw error;
  });
  if (created) await patch(pathOf(secretRef(created)), { metadata: { ownerReferences: [{ apiVersion: 'pontoon.io/v1', kind: 'Stack', name, uid }] } });
}

/** @param {OpenStack} open @returns {Action} */
export function changeRepository({ name, stack, reload }) {
  const { url = '', branch = '', directory = '' } = stack.spec.git ?? {};
  /** @type {Values} */
  const values = { url, branch, directory };
  const lines = (/** @type {Values} */ its) => [its.url, its.branch && `branch ${its.branch}`, its.directory && `directory ${its.directory}`,
    its.password && 'a new token', its.username && `user ${its.username}`, its.ca && 'a new certificate'].filter(Boolean).join('\n');
  return {
    label: 'Repository', verb: 'Save and build', title: `Change the repository of ${name}`,
    body: () => html`${gitFields(values, true)}
      ${difference(lines({ url, branch, directory }), lines(values))}`,
    command: () => gitCommand(name, values),
    async run() {
      await follow(name, values, 'existing');
      reload();
      return `Building ${name}`;
    },
  };
}
