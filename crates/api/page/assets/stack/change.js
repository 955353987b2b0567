// What the forms of a stack share: the difference between two versions, and deploying a change.

import { may, stackRef } from '../api/kube.js';
import { deployChange, filesOf, stackOf } from '../api/stacks.js';
import { difference } from '../parts/editor.js';

/** @import { Stack, StackName, StackSpec, Version } from '../api/stacks.js' */
/**
 * A stack that is open, or that of an open app, whose name in the Compose file is then `service`.
 * @typedef {StackName & {stack: Stack, mayEdit: boolean, reload: () => void, service?: string}} OpenStack
 */

/** @param {StackName} stack @param {string} [service] @returns {{open?: OpenStack, isMissing: boolean, error?: Error}} */
export function openStack({ namespace, name }, service) {
  const { value: stack, error, reload } = stackOf({ namespace, name });
  const mayEdit = may('update', stackRef({ namespace, name })) && !stack?.metadata.deletionTimestamp;
  return { open: stack ? { namespace, name, stack, mayEdit, reload, service } : undefined, isMissing: stack === null, error };
}

/** @param {OpenStack} open @param {(spec: StackSpec) => unknown} change @param {string} what */
export async function deploy(open, change, what) {
  await deployChange(open, change);
  open.reload();
  return `${what}; ${open.name} is being deployed`;
}

/** The Compose file that a form may change. A commit would undo that. @param {Stack} stack */
export function ownFile({ spec: { version, git } }) {
  const [path] = filesOf(version);
  return path && !version.app && !git ? { path, text: version.files?.[path] ?? '' } : undefined;
}

/** Replaces a file, unless it is no longer what the user has seen. @param {Version} version @param {{path: string, text: string}} seen @param {string} text */
export function replaceFile(version, seen, text) {
  if (version.files?.[seen.path] !== seen.text) throw new Error(`Somebody has just changed ${seen.path}. Cancel, and try again.`);
  version.files[seen.path] = text;
}

/** A version as lines, without the values of its variables. @param {Version} version @param {Version} [before] */
function described(version, before) {
  const sorted = (/** @type {object} */ all = {}) => Object.entries(all).sort(([a], [b]) => (a < b ? -1 : 1));
  const isOther = (/** @type {string} */ name, /** @type {string} */ value) => (before?.variables?.[name] ?? value) !== value;
  return [
    ...(version.commit ? [`commit ${version.commit.slice(0, 12)}`] : []),
    ...sorted(version.builds).map(([service, { image }]) => `build of ${service}: ${image}`),
    ...sorted(version.variables).map(([name, value]) => `variable ${name}${isOther(name, value) ? ', with another value' : ''}`),
    ...sorted(version.domains).map(([host, { service, port }]) => `domain ${host} → ${service}:${port}`),
    ...sorted(version.app).map(([name, value]) => `${name}: ${value}`),
    ...sorted(version.files).map(([path, text]) => `file ${path}\n${text.trimEnd()}`),
  ].join('\n');
}

/** @param {Version} before @param {Version} after */
export const versionDifference = (before, after) => difference(described(before), described(after, before));
