// The values of a ConfigMap or Secret, read and edited as text.

import { requestJson } from '../api/http.js';
import { kubectl, may, objectOf, patch, pathOf } from '../api/kube.js';
import { bytes, quote } from '../core/format.js';
import { focusSoon, keep, redraw } from '../core/frame.js';
import { cut, html, valueOf } from '../core/html.js';
import { actionButton, isWritable } from '../parts/dialog.js';
import { decoded, difference, discard, drafts, editor, encoded, savedText } from '../parts/editor.js';
import { awaited, copy, failure, iconButton, toggle } from '../parts/pieces.js';

/** @import { KubeObject } from '../api/kube.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Draft } from '../parts/editor.js' */
/** @import { Ref } from '../api/types.js' */
/** @typedef {{ref: Ref, isSecret: boolean, mayEdit: boolean, shown: Set<string>, reload: () => void}} Config */

const KEYS_MAX = 200;

/** @param {Ref} ref */
export function data(ref) {
  const { value: object, error, reload } = objectOf(ref);
  const shown = keep(`shown ${pathOf(ref)}`, () => /** @type {Set<string>} */ (new Set()));
  const config = { ref, isSecret: ref.kind === 'Secret', mayEdit: may('patch', ref) && !object?.immutable, shown, reload };
  if (!object) return awaited(error);
  const entries = Object.entries(object.data ?? {});
  return html`${object.immutable ? html`<p class="note">This object is immutable.</p>` : ''}
    ${entries.slice(0, KEYS_MAX).map(([key, stored]) => entry(config, key, stored))}
    ${entries.length > KEYS_MAX ? html`<p class="note">The YAML has ${entries.length - KEYS_MAX} more keys.</p>` : ''}
    ${Object.keys(object.binaryData ?? {}).map((key) => html`<div class="card"><header><h3>${key}</h3><small>binary</small></header></div>`)}
    ${config.mayEdit ? html`<div class="buttons">${actionButton(addKey(config))}</div>` : ''}`;
}

/** @param {Config} config @param {string} key @param {string} stored */
function entry(config, key, stored) {
  const { isSecret, shown } = config;
  const draftKey = `${pathOf(config.ref)} ${key}`;
  const draft = drafts.get(draftKey);
  const text = keep(`text ${draftKey}`, () => ({ stored: '', text: /** @type {string | undefined} */ ('') }));
  if (text.stored !== stored) Object.assign(text, { stored, text: isSecret ? decoded(stored) : stored });
  const value = text.text;
  const edit = () => {
    drafts.set(draftKey, { base: value ?? '', text: value ?? '', version: stored });
    focusSoon(`textarea[aria-label="${CSS.escape(key)}"]`);
  };
  const show = (/** @type {boolean} */ isOn) => {
    shown[isOn ? 'add' : 'delete'](key);
    redraw();
  };
  const buttons = draft
    ? html`<button @click=${() => discard(draftKey)}>Discard</button>${actionButton(save(config, key, draft, stored), 'primary')}`
    : html`${isSecret && value !== undefined ? toggle('Show', shown.has(key), show) : ''}
      ${value === undefined ? '' : iconButton('copy', `Copy ${key}`, () => copy(value))}
      ${config.mayEdit && value !== undefined ? html`<button ?disabled=${!isWritable()} @click=${edit}>Edit</button>` : ''}
      ${config.mayEdit ? actionButton(removeKey(config, key)) : ''}`;
  return html`<div class="card" role="group" aria-label=${key}><header><h3 class="mono">${key}</h3><div class="buttons">${buttons}</div></header>
    ${draft ? editor(key, draft)
    : value === undefined ? html`<p class="quiet">${bytes(0.75 * stored.length)} of binary data</p>`
      : html`<pre>${isSecret && !shown.has(key) ? '••••••••••••' : cut(value, 10_000)}</pre>`}</div>`;
}

/**
 * Writes a key, unless its value is no longer the one that the user has seen.
 * @param {Config} config @param {string} key @param {string | null} text @param {string} [seen]
 */
async function write({ ref, isSecret, reload }, key, text, seen) {
  /** @type {KubeObject} */
  const { data: newest, metadata: { resourceVersion } } = await requestJson(pathOf(ref));
  if (text !== null && new Map(Object.entries(newest ?? {})).get(key) !== seen) {
    reload();
    throw new Error(seen === undefined ? 'This key already exists.' : 'Someone else just changed this value. Cancel and save again to compare; your text is kept.');
  }
  await patch(pathOf(ref), { metadata: { resourceVersion }, data: { [key]: isSecret && text ? encoded(text) : text } });
  reload();
}

/** A Secret's value does not belong in a shell's history. @param {Config} config @param {string} key @param {string | null} text */
function patchCommand({ ref, isSecret }, key, text) {
  const value = text !== null && (isSecret || text.length > 200) ? 'VALUE' : text;
  return `${kubectl('patch', ref)} --type merge -p ${quote(JSON.stringify({ [isSecret && text !== null ? 'stringData' : 'data']: { [key]: value } }))}`;
}

/** @param {Config} config @param {string} key @param {Draft} draft @param {string} stored @returns {Action} */
const save = (config, key, draft, stored) => ({
  label: 'Save', title: `Save ${key}?`, isWide: true, isDangerous: stored !== draft.version,
  body: () => html`${stored === draft.version ? '' : failure('Someone else changed this value while you were editing. Saving replaces their version.')}
    ${difference((config.isSecret ? decoded(stored) : stored) ?? '', savedText(draft))}
    <p class="note">Apps that use this value as an environment variable keep the old value until you restart them.</p>`,
  command: () => patchCommand(config, key, draft.text),
  async run() {
    await write(config, key, savedText(draft), stored);
    discard(`${pathOf(config.ref)} ${key}`);
    return `Saved ${key}`;
  },
});

/** @param {Config} config @returns {Action} */
function addKey(config) {
  let key = '';
  const draft = { base: '', text: '' };
  return {
    label: 'Add a key', title: `Add a key to ${config.ref.name}`,
    body: () => html`<label class="entry">Key<input class="mono" required autofocus spellcheck="false"
      @input=${(/** @type {Event} */ event) => (key = valueOf(event))}></label>${editor('Value', draft, 'Value')}`,
    command: () => patchCommand(config, key || 'KEY', draft.text),
    run: () => write(config, key, draft.text).then(() => `Added ${key}`),
  };
}

/** @param {Config} config @param {string} key @returns {Action} */
const removeKey = (config, key) => ({
  label: 'Remove', title: `Remove ${key}?`, isDangerous: true,
  command: () => patchCommand(config, key, null),
  run: () => write(config, key, null).then(() => `Removed ${key}`),
});
