// The files of a stack. An edit is merged with what others have changed, checked, and shown before it is deployed.

import { argumentOf, checkVersion, deployChange, filesOf, idOf } from '../api/stacks.js';
import { merge } from '../core/diff.js';
import { asError, keep, redraw } from '../core/frame.js';
import { html } from '../core/html.js';
import { go, linkWith } from '../core/route.js';
import { scrolling } from '../detail/frame.js';
import { beginEdit, highlighted } from '../detail/yaml.js';
import { ask, isWritable } from '../parts/dialog.js';
import { difference, discard, drafts, editor, savedText } from '../parts/editor.js';
import { mark } from '../parts/icons.js';
import { choice, copy, empty, failure, iconButton } from '../parts/pieces.js';
import { replaceFile, withPlan } from './change.js';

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
        ${text === draft.base ? '' : mark('pending', 'This changed while you were editing. Both changes will be merged.')}
      </div>${failure(draft.error)}${editor(path, draft)}`;
  }
  const choose = (/** @type {string} */ other) => {
    chosen.path = other;
    redraw();
  };
  return html`<div class="toolbar">
      ${open.mayEdit ? html`<button ?disabled=${!isWritable()} @click=${() => beginEdit(key, text)}>Edit</button>` : ''}
      ${paths.length > 1 ? choice('File', path, paths.map((its) => [its]), choose) : ''}
      ${git ? html`<small>The next commit replaces it.</small>` : ''}
      <span class="end"><code>${path}</code>${iconButton('copy', 'Copy the file', () => copy(text))}</span>
    </div><div class="source" tabindex="0" role="group" aria-label=${path}>${highlighted(text)}</div>`;
}

/** @param {OpenStack} open @param {string} path @param {Draft} draft */
async function review(open, path, draft) {
  const { version, git } = open.stack.spec;
  const seen = { path, text: version.files?.[path] ?? '' };
  const { text, hasConflict } = merge(draft.base, savedText(draft), seen.text);
  try {
    const { notices } = await checkVersion(open, { ...version, files: { ...version.files, [path]: text } });
    const warnings = [
      ...(hasConflict ? ['Someone else changed the same lines. Saving replaces their version with yours.'] : []),
      ...(git ? ['The next commit replaces this change.'] : []), ...notices];
    draft.error = undefined;
    ask(withPlan(open, {
      label: 'Save and deploy', title: `Deploy ${open.name} with this change?`, isWide: true, isDangerous: hasConflict,
      body: () => html`${warnings.map((warning) => html`<p>${mark('warning', warning)}</p>`)}${difference(seen.text, text)}`,
      command: () => `pontoon deploy --name ${argumentOf(open)}`,
      write: (options) => deployChange(open, (spec) => replaceFile(spec.version, seen, text), options),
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
