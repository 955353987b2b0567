// The form of a repository. The manager reads the branch before it stores anything.

import { adminPath } from '../api/admin.js';
import { request } from '../api/http.js';
import { inNamespace, may } from '../api/kube.js';
import { flags, quote } from '../core/format.js';
import { html } from '../core/html.js';
import { note } from '../detail/frame.js';
import { difference } from '../parts/editor.js';
import { beside, field, more } from '../parts/form.js';

/** @import { AppSettings, StackName } from '../api/stacks.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { OpenStack } from './change.js' */

const URL_PATTERN = '(https?|ssh)://\\S+|[^\\s@\\/]+@[^\\s:\\/]+:\\S+';

const isSsh = (url = '') => /^(ssh:\/\/|[^/:]+@)/.test(url);

/** What was typed for one kind of URL is not kept for the other. @param {Values} values @returns {Values} */
const credentialsOf = ({ url, username, password, ca, key, knownHosts }) => (isSsh(url) ? { key, knownHosts } : { username, password, ca });

/** @param {string} namespace @param {Values} values @param {boolean} isChange */
export function gitFields(namespace, values, isChange) {
  const mayKeep = may('create', { kind: 'Secret', namespace, name: '' });
  const kept = isChange && 'Leave empty to keep the current value, unless you change the repository.';
  const url = field('Repository', values, 'url', {
    isRequired: true, isFirst: isChange, pattern: URL_PATTERN, example: 'https://git.example.com/me/shop.git',
    hint: 'A repository with a Compose file or Dockerfile. Each new commit is built and deployed. For SSH, use git@HOST:PATH.',
  });
  const branch = field('Branch', values, 'branch', { hint: 'Leave empty to use the default branch.' });
  const directory = field('Directory in the repository', values, 'directory');
  // One template for both kinds, so that the field of the URL keeps the focus.
  return html`${url}${isSsh(values.url)
    ? html`${branch}${mayKeep ? field('Deploy key', values, 'key', {
        type: 'lines', example: '-----BEGIN OPENSSH PRIVATE KEY-----',
        hint: kept || 'The private key, without a passphrase. Give the public key read-only access to the repository.',
      }) : note(`To add a deploy key, you need access to Secrets in ${namespace}.`)}
      ${more('Directory and host keys', directory, mayKeep ? field('SSH host keys', values, 'knownHosts', {
        type: 'lines', hint: kept || 'Use the known_hosts format. If empty, the cluster trusts the key that it sees first.',
      }) : '')}`
    : html`${beside(branch, mayKeep ? field('Token', values, 'password', { type: 'password', hint: kept || 'For a private repository. Use a read-only token.' }) : '')}
      ${more('Directory, user and certificate', directory, mayKeep ? [field('Git username', values, 'username', { example: 'git' }),
        field('Private CA certificate', values, 'ca', { type: 'lines' })] : '')}`}`;
}

/** @param {StackName} stack @param {Values} values */
export function gitCommand({ namespace, name }, values) {
  const [{ url, branch, directory, host, port }, { username, password, ca, key, knownHosts }] = [values, credentialsOf(values)];
  return `pontoon deploy${flags({ git: url || 'URL', branch, name })}${inNamespace(namespace)}${flags({
    'git-user': username, 'git-token-file': password && 'FILE', 'git-ca': ca && 'FILE',
    'git-key-file': key && 'FILE', 'git-known-hosts': knownHosts && 'FILE', host, port,
  })}${directory ? ` ${quote(directory)}` : ''}`;
}

/** @param {StackName} stack @param {Values} values @param {{app: AppSettings, envFile?: string}} [newStack] @param {Values} [seen] */
export function follow({ namespace, name }, values, newStack, seen) {
  const json = { url: values.url, branch: values.branch, directory: values.directory, credentials: credentialsOf(values), newStack, seen };
  return request(adminPath('projects/follow', { namespace, stack: name }), { method: 'POST', json, lasts: true });
}

/** @param {OpenStack} open @returns {Action} */
export function changeRepository(open) {
  const { namespace, name, stack, reload } = open;
  const { url = '', branch = '', directory = '' } = stack.spec.git ?? {};
  /** @type {Values} */
  const values = { url, branch, directory };
  const lines = (/** @type {Values} */ its) => {
    const { username, password, ca, key, knownHosts } = credentialsOf(its);
    return [its.url, its.branch && `branch ${its.branch}`, its.directory && `directory ${its.directory}`,
      password && 'a new token', username && `user ${username}`, ca && 'a new certificate',
      key && 'a new deploy key', knownHosts && 'new SSH host keys'].filter(Boolean).join('\n');
  };
  return {
    label: 'Repository', verb: 'Save and build', title: `Change the repository of ${name}`,
    body: () => html`${gitFields(namespace, values, true)}
      ${difference(lines({ url, branch, directory }), lines(values))}
      ${note('The plan is created after the build. If it includes a destructive change, the commit waits until you click Redeploy and confirm.')}`,
    command: () => gitCommand(open, values),
    async run() {
      await follow(open, values, undefined, { url, branch, directory });
      reload();
      return `Building ${name}`;
    },
  };
}
