// The files of a stack. An edit is checked and shown before it is deployed.

import { argumentOf, editStack, filesOf, idOf, randomText, runningVersion } from '../api/stacks.js';
import { asError, keep, redraw } from '../core/frame.js';
import { html } from '../core/html.js';
import { go, linkWith } from '../core/route.js';
import { scrolling } from '../detail/frame.js';
import { beginEdit, highlighted } from '../detail/yaml.js';
import { ask, isWritable } from '../parts/dialog.js';
import { discard, drafts, editor, savedText } from '../parts/editor.js';
import { mark } from '../parts/icons.js';
import { caution, choice, copy, empty, failure, iconButton } from '../parts/pieces.js';
import { withPlan } from './change.js';

/** @import { Draft } from '../parts/editor.js' */
/** @import { OpenStack } from './change.js' */

/** @param {OpenStack} open @param {string} path */
const draftKey = (open, path) => `stack ${idOf(open)} ${path}`;

/** @param {OpenStack} open */
export function stackFile(open) {
  const { version, git } = open.stack.spec;
  const paths = filesOf(version);
  if (!paths.length) {
    return scrolling(empty('No Compose file',
      version.app ? `This stack has one service, from ${version.app.image ? `the image ${version.app.image}` : 'a Dockerfile'}.` : 'No commit has been built yet.'));
  }
  const chosen = keep(`file of ${idOf(open)}`, () => ({ path: paths.find((its) => drafts.has(draftKey(open, its))) }));
  const path = paths.find((its) => its === chosen.path) ?? paths[0];
  const [key, text] = [draftKey(open, path), version.files?.[path] ?? ''];
  const draft = drafts.get(key);
  if (draft) {
    return html`<div class="toolbar">
        <button class="primary" ?disabled=${!isWritable() || draft.text === draft.base} @click=${() => review(open, path, draft)}>Check and save</button>
        <button @click=${() => discard(key)}>Discard</button>
        ${text === draft.base ? '' : mark('warning', 'Someone else changed this file while you were editing.')}
      </div>${failure(draft.error)}${editor(path, draft)}`;
  }
  const choose = (/** @type {string} */ other) => {
    chosen.path = other;
    redraw();
  };
  const isRunning = (runningVersion(open.stack).files?.[path] ?? '') === text;
  return html`<div class="toolbar">
      ${open.mayEdit ? html`<button ?disabled=${!isWritable()} @click=${() => beginEdit(key, text)}>Edit</button>` : ''}
      ${paths.length > 1 ? choice('File', path, paths.map((its) => [its]), choose) : ''}
      ${isRunning ? '' : mark('warning', 'This version failed to deploy, and isn’t running.')}
      ${git ? html`<small>The next commit replaces it.</small>` : ''}
      <span class="end"><code>${path}</code>${iconButton('copy', 'Copy the file', () => copy(text))}</span>
    </div><div class="source" tabindex="0" role="group" aria-label=${path}>${highlighted(text)}</div>`;
}

/** @param {OpenStack} open @param {string} path @param {Draft} draft */
async function review(open, path, draft) {
  const seen = open.stack.spec.version.files?.[path] ?? '';
  const edit = { replaceFile: { path, seen, text: savedText(draft) } };
  const hasConflict = seen !== draft.base;
  try {
    // A mistake in the text is shown beside the text.
    await editStack(open, edit, { request: randomText() });
    draft.error = undefined;
    ask(withPlan(open, {
      label: 'Save and deploy', title: `Deploy ${open.name} with this change?`, isWide: true, isDangerous: hasConflict,
      body: () => hasConflict ? caution('someone else changed this file while you were editing. Saving replaces their version with yours, as shown below') : '',
      command: () => `pontoon deploy --name ${argumentOf(open)}`,
      edit: () => edit,
      done() {
        discard(draftKey(open, path));
        go(linkWith({ tab: '' }));
        return `Saved ${path}`;
      },
    }));
  } catch (error) {
    draft.error = asError(error);
    redraw();
  }
}
