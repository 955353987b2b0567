// The values of a ConfigMap or Secret, read and edited as text.

import { kubectl, may, objectOf, pathOf } from '../api/kube.js';
import { bytes, quote } from '../core/format.js';
import { focusSoon, keep, redraw } from '../core/frame.js';
import { cut, html, repeat, valueOf } from '../core/html.js';
import { route } from '../core/route.js';
import { actionButton, isWritable } from '../parts/dialog.js';
import { decoded, discard, drafts, editor, savedText } from '../parts/editor.js';
import { mark } from '../parts/icons.js';
import { awaited, copy, failure, iconButton, toggle } from '../parts/pieces.js';
import { editAction, reviewDraft } from './edit.js';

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
  const prefix = `${pathOf(ref)} `;
  const edited = [...drafts.keys()].flatMap((key) => (key.startsWith(prefix) ? key.slice(prefix.length) : []));
  // An editor keeps its place, and so its focus, when someone removes its key.
  const keys = [...new Set([...entries.slice(0, KEYS_MAX).map(([key]) => key), ...edited])].sort();
  const stored = new Map(entries);
  return html`${object.immutable ? html`<p class="note">This object is immutable.</p>` : ''}
    ${repeat(keys, (key) => key, (key) => entry(config, key, stored.get(key)))}
    ${entries.length > KEYS_MAX ? html`<p class="note">The YAML has ${entries.length - KEYS_MAX} more keys.</p>` : ''}
    ${Object.keys(object.binaryData ?? {}).map((key) => html`<div class="card"><header><h3>${key}</h3><small>binary</small></header></div>`)}
    ${config.mayEdit ? html`<div class="buttons">${actionButton(addKey(config, object.data))}</div>` : ''}`;
}

/** @param {Config} config @param {string} key @param {string} [found] */
function entry(config, key, found) {
  const stored = found ?? '';
  const { isSecret, shown } = config;
  const draftKey = `${pathOf(config.ref)} ${key}`;
  const draft = drafts.get(draftKey);
  const text = keep(`text ${draftKey}`, () => ({ stored: '', text: /** @type {string | undefined} */ ('') }));
  if (text.stored !== stored) Object.assign(text, { stored, text: isSecret ? decoded(stored) : stored });
  const value = text.text;
  const edit = () => {
    drafts.set(draftKey, { base: value ?? '', text: value ?? '', version: stored, owner: route.params.open });
    focusSoon(`textarea[aria-label="${CSS.escape(key)}"]`);
  };
  const show = (/** @type {boolean} */ isOn) => {
    shown[isOn ? 'add' : 'delete'](key);
    redraw();
  };
  const buttons = draft
    ? html`<button @click=${() => discard(draftKey)}>Discard</button>
      <button class="primary" ?disabled=${!isWritable()} @click=${() => save(config, key, draft)}>Save</button>`
    : html`${isSecret && value !== undefined ? toggle('Show', shown.has(key), show) : ''}
      ${value === undefined ? '' : iconButton('copy', `Copy ${key}`, () => copy(value))}
      ${config.mayEdit && value !== undefined ? html`<button ?disabled=${!isWritable()} @click=${edit}>Edit</button>` : ''}
      ${config.mayEdit ? actionButton(removeKey(config, key, stored)) : ''}`;
  return html`<div class="card" role="group" aria-label=${key}><header><h3 class="mono">${key}</h3><div class="buttons">${buttons}</div></header>
    ${found === undefined ? html`<p>${mark('warning', 'Someone else removed this key. Your text is kept, and saving adds the key again.')}</p>` : ''}
    ${draft ? [failure(draft.error), editor(key, draft)]
    : value === undefined ? html`<p class="quiet">${bytes(0.75 * stored.length)} of binary data</p>`
      : html`<pre>${isSecret && !shown.has(key) ? '••••••••••••' : cut(value, 10_000)}</pre>`}</div>`;
}

/** @param {object | undefined} data The keys as the user has seen them. @param {{name: string, value?: string, isNew?: boolean}} key */
const keyEdit = (data, key) => ({ base: { metadata: {}, data }, change: { form: { key } } });

/** @param {Config} config @param {string} message */
function saved({ reload }, message) {
  reload();
  return message;
}

/** A Secret's value does not belong in a shell's history. @param {Config} config @param {string} key @param {string | null} text */
function patchCommand({ ref, isSecret }, key, text) {
  const value = text !== null && (isSecret || text.length > 200) ? 'VALUE' : text;
  return `${kubectl('patch', ref)} --type merge -p ${quote(JSON.stringify({ [isSecret && text !== null ? 'stringData' : 'data']: { [key]: value } }))}`;
}

/** @param {Config} config @param {string} name @param {Draft} draft */
const save = (config, name, draft) => reviewDraft(config.ref, draft, {
  label: 'Save', title: `Save ${name}?`,
  body: () => html`<p class="note">Apps that use this value as an environment variable keep the old value until you restart them.</p>`,
  command: () => patchCommand(config, name, savedText(draft)),
  edit: () => keyEdit({ [name]: draft.version }, { name, value: savedText(draft) }),
  done() {
    discard(`${pathOf(config.ref)} ${name}`);
    return saved(config, `Saved ${name}`);
  },
});

/** @param {Config} config @param {object} [data] @returns {Action} */
function addKey(config, data) {
  let name = '';
  const draft = { base: '', text: '' };
  return editAction(config.ref, {
    label: 'Add a key', title: `Add a key to ${config.ref.name}`,
    body: () => html`<label class="entry">Key<input class="mono" required autofocus spellcheck="false"
      @input=${(/** @type {Event} */ event) => (name = valueOf(event))}></label>${editor('Value', draft, 'Value')}`,
    command: () => patchCommand(config, name || 'KEY', draft.text),
    edit: () => keyEdit(data, { name, value: draft.text, isNew: true }),
    done: () => saved(config, `Added ${name}`),
  });
}

/** @param {Config} config @param {string} name @param {string} stored @returns {Action} */
const removeKey = (config, name, stored) => editAction(config.ref, {
  label: 'Remove', title: `Remove ${name}?`, isDangerous: true, hidesValues: config.isSecret,
  command: () => patchCommand(config, name, null),
  edit: () => keyEdit({ [name]: stored }, { name }),
  done: () => saved(config, `Removed ${name}`),
});
