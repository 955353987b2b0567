// An object as YAML. An edit is merged with what others have changed, checked, and shown before it is saved.

import { hasStatus, request, textOf } from '../api/http.js';
import { kubectl, listPathOf, may, pathOf } from '../api/kube.js';
import { link } from '../api/live.js';
import { merge } from '../core/diff.js';
import { count } from '../core/format.js';
import { asError, focusSoon, load, redraw } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { ask, isWritable } from '../parts/dialog.js';
import { difference, discard, drafts, editor } from '../parts/editor.js';
import { mark } from '../parts/icons.js';
import { awaited, copy, failure, iconButton } from '../parts/pieces.js';

/** @import { Draft } from '../parts/editor.js' */
/** @import { Ref } from '../api/types.js' */

const YAML = 'application/yaml';
const LINES_MAX = 1500;
/** A rollout changes the status many times a second. */
const TRIES = 12;
const RETRY_MS = 100;
const VERSION = /^ {2}resourceVersion: .*\n/m;

/** @param {string} path Of an object, or of a list of one. @param {AbortSignal} [signal] */
async function read(path, signal) {
  const body = await textOf(await request(path, { headers: { Accept: YAML }, signal }));
  const text = /^items:\n((?:(?:[ -].*)?\n)*)/m.exec(body)?.[1].replace(/^[ -] /gm, '') ?? body;
  return text.replace(/^metadata:\n(?:(?: .*)?\n)*/m, (metadata) => metadata.replace(/^ {2}managedFields:.*\n(?: {2}[ -].*\n)*/m, ''));
}

/** The cluster writes the status, and ignores it in an update. @param {string} text */
const withoutStatus = (text) => text.replace(/^status:.*\n?(?:(?: .*)?\n)*/m, '');

/** @param {Ref} ref */
export function yaml(ref) {
  const path = pathOf(ref);
  const draft = drafts.get(path);
  const { value, error, reload } = load(`yaml ${path}`, (signal) =>
    read(link.cluster?.noQuorum ? listPathOf(ref) : path, signal), 3000);
  const mayEdit = may('update', ref);
  if (draft) {
    const isChanged = value !== undefined && withoutStatus(value).replace(VERSION, '') !== draft.base.replace(VERSION, '');
    return html`<div class="toolbar">
        <button class="primary" title=${kubectl('edit', ref)} ?disabled=${!isWritable() || draft.text === draft.base}
          @click=${() => review(ref, draft, reload)}>Check and save</button>
        <button @click=${() => discard(path)}>Discard</button>
        ${isChanged ? mark('pending', 'This changed while you were editing. Both changes will be merged.') : ''}
      </div>${failure(draft.error)}${editor('YAML', draft)}`;
  }
  if (value === undefined) return awaited(error);
  const edit = () => beginEdit(path, withoutStatus(value));
  return html`<div class="toolbar">
      ${mayEdit ? html`<button title=${kubectl('edit', ref)} ?disabled=${!isWritable()} @click=${edit}>Edit</button>` : ''}
      <span class="end"><code class="desktop">${kubectl('get', ref)} -o yaml</code>${iconButton('copy', 'Copy the YAML', () => copy(value))}</span>
    </div><div class="source" tabindex="0" role="group" aria-label="YAML">${highlighted(value)}</div>`;
}

/** Makes a draft, and puts the cursor at its start. @param {string} key @param {string} text */
export function beginEdit(key, text) {
  drafts.set(key, { base: text, text });
  focusSoon('#detail .editor');
  requestAnimationFrame(() => {
    const field = /** @type {HTMLTextAreaElement} */ (document.querySelector('#detail .editor'));
    field.setSelectionRange(0, 0);
    field.scrollTop = 0;
  });
}

/** @param {string} text */
export function highlighted(text) {
  const lines = text.trimEnd().split('\n');
  const shown = lines.slice(0, LINES_MAX).map((line) => {
    const key = /^[ -]*[\w./"-]+:(?= |$)/.exec(line.slice(0, 400))?.[0] ?? '';
    return html`<div><span>${key}</span>${cut(line.slice(key.length), 2000)}</div>`;
  });
  const rest = lines.length - LINES_MAX;
  return rest > 0 ? [...shown, html`<p class="note">Copy or edit it to see ${count(rest, 'more line')}.</p>`] : shown;
}

/**
 * Merges the draft into the newest version and sends it, again if that was not the newest any more.
 * @param {string} path @param {{base: string, text: string}} draft @param {boolean} isCheck
 */
async function send(path, draft, isCheck) {
  for (let tries = 1; ; tries += 1) {
    const newest = withoutStatus(await read(path));
    const { text, hasConflict } = merge(draft.base, draft.text, newest);
    if (hasConflict && !isCheck) throw new Error('Someone else just changed the same lines. Cancel and check again; your text is kept.');
    // Only the newest version's number makes the write conditional, whatever became of that line.
    const body = text.replace(VERSION, '').replace(/^metadata:\n(?= {2}\S)/m, (line) => line + (VERSION.exec(newest)?.[0] ?? ''));
    const query = `fieldManager=pontoon-ui&fieldValidation=Strict${isCheck ? '&dryRun=All' : ''}`;
    try {
      const response = await request(`${path}?${query}`, { method: 'PUT', body, headers: { 'Content-Type': YAML } });
      return { base: newest, text, hasConflict, warning: response.headers.get('Warning')?.replace(/299 - /g, '') };
    } catch (error) {
      if (!hasStatus(error, 409) || tries === TRIES) throw error;
      await new Promise((done) => setTimeout(done, tries * RETRY_MS));
    }
  }
}

/** @param {Ref} ref @param {Draft} draft @param {() => void} reload */
async function review(ref, draft, reload) {
  const path = pathOf(ref);
  try {
    const checked = await send(path, draft, true);
    draft.error = undefined;
    ask({
      label: 'Save', title: `Save ${ref.name}?`, isWide: true, isDangerous: checked.hasConflict,
      body: () => html`<p>${checked.hasConflict
        ? mark('warning', 'Someone else changed the same lines. Saving replaces their version with yours.')
        : mark('fine', 'Validation passed.')}</p>
        ${checked.warning && html`<p>${mark('warning', checked.warning)}</p>`}${difference(checked.base, checked.text)}`,
      command: () => kubectl('edit', ref),
      async run() {
        await send(path, checked, false);
        discard(path);
        reload();
        return `Saved ${ref.name}`;
      },
    });
  } catch (error) {
    draft.error = asError(error);
    redraw();
  }
}
