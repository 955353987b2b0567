// What the forms of a stack share: deploying a change, with its plan.

import { may, stackRef } from '../api/kube.js';
import { editStack, filesOf, stackOf } from '../api/stacks.js';
import { html } from '../core/html.js';
import { propose } from './plan.js';

/** @import { Stack, StackEdit, StackName } from '../api/stacks.js' */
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
 * A form that shows what its edit would do, and then makes it. `edit` is `false` while the form is incomplete, and `done` says what has happened.
 * @param {OpenStack} open
 * @param {Omit<Action, 'run'> & {edit: () => StackEdit | false, done?: () => string, hasPlan?: boolean}} form
 * @returns {Action}
 */
export function withPlan(open, { edit, done, hasPlan = true, ...form }) {
  const proposal = () => {
    const wanted = edit();
    return propose((options) => editStack(open, wanted || {}, options), wanted && [open.namespace, open.name, wanted], hasPlan);
  };
  return {
    ...form,
    body: () => html`${form.body?.()}${proposal().view}`,
    async run() {
      // The last key press may not have been drawn yet.
      await proposal().run();
      open.reload();
      return done?.() ?? `${open.name} is being deployed`;
    },
  };
}

/** Whether a form may change the Compose file. A commit would undo that. @param {Stack} stack */
export const ownFile = ({ spec: { version, git } }) => filesOf(version).length > 0 && !version.app && !git;
