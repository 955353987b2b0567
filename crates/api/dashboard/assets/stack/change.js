// What the forms of a stack share: deploying a change, with its plan.

import { may, stackRef } from '../api/kube.js';
import { filesOf, stackOf } from '../api/stacks.js';
import { html } from '../core/html.js';
import { propose } from './plan.js';

/** @import { Stack, StackName, Version, WriteOptions } from '../api/stacks.js' */
/** @import { Action } from '../parts/dialog.js' */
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

/**
 * A form that shows the plan of its write. `inputs` are those of `propose`; `done` runs after the write, and says what has happened.
 * @param {OpenStack} open
 * @param {Omit<Action, 'run'> & {write: (options: WriteOptions) => Promise<Stack>, inputs?: () => unknown, done?: () => string}} form
 * @returns {Action}
 */
export function withPlan(open, { write, inputs, done, ...form }) {
  /** @type {ReturnType<typeof propose>} */
  let proposal;
  return {
    ...form,
    body() {
      const fields = form.body?.();
      proposal = propose(write, inputs ? inputs() : form.title);
      return html`${fields}${proposal.view}`;
    },
    async run() {
      await proposal.run();
      open.reload();
      return done?.() ?? `${open.name} is being deployed`;
    },
  };
}

/** The Compose file that a form may change. A commit would undo that. @param {Stack} stack */
export function ownFile({ spec: { version, git } }) {
  const [path] = filesOf(version);
  return path && !version.app && !git ? { path, text: version.files?.[path] ?? '' } : undefined;
}

/** Replaces a file, unless it is no longer what the user has seen. @param {Version} version @param {{path: string, text: string}} seen @param {string} text */
export function replaceFile(version, seen, text) {
  if (version.files?.[seen.path] !== seen.text) throw new Error(`Someone else just changed ${seen.path}. Cancel and try again.`);
  version.files[seen.path] = text;
}
