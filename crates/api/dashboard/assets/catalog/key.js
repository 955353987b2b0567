// A key of Consul's store. Every write is conditional, so none replaces what the user has not seen.

import { askConsul, consulAllows, watch } from '../api/consul.js';
import { bytes, quote } from '../core/format.js';
import { focusSoon, keep, loading } from '../core/frame.js';
import { cut, html, valueOf } from '../core/html.js';
import { CLOSED, go, linkOpen, linkWith } from '../core/route.js';
import { facts, head, scrolling, section } from '../detail/frame.js';
import { actionButton, isWritable } from '../parts/dialog.js';
import { decoded, difference, discard, drafts, editor, savedText } from '../parts/editor.js';
import { command, copy, empty, failure, iconButton, refLink } from '../parts/pieces.js';
import { keyPath } from './rows.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { Draft } from '../parts/editor.js' */
/** @import { Entry } from './rows.js' */

const CHANGED = 'Someone else changed this key, so your change wasn’t saved.';

/** @param {string} name */
export function key(name) {
  /** @type {{value?: Entry[] | null, error?: Error}} */
  const { value, error } = watch(keyPath(name));
  const entry = value?.[0];
  const draftKey = `key ${name}`;
  const draft = drafts.get(draftKey);
  const text = keep(`${draftKey} ${entry?.ModifyIndex}`, () => decoded(entry?.Value ?? ''));
  const title = html`<b>${cut(name, 300)}</b>`;
  if (draft && value !== undefined) {
    const isStale = draft.version !== String(entry?.ModifyIndex);
    return html`${head(title, 'Key')}<div class="toolbar">${actionButton(save(name, draft, entry, text ?? ''), 'primary')}
      <button @click=${() => discard(draftKey)}>Discard</button></div>
      ${isStale ? failure('Someone else changed this key while you were editing. Your text is kept, and you can compare both versions before saving.') : ''}${editor('Value', draft)}`;
  }
  if (!entry) return html`${head(title, 'Key')}${failure(error) || (value === null ? empty('Not found', 'It was deleted or never existed.') : loading)}`;
  const edit = () => {
    drafts.set(draftKey, { base: text ?? '', text: text ?? '', version: String(entry.ModifyIndex) });
    focusSoon('#detail .editor');
  };
  const buttons = consulAllows('writeKeys')
    ? html`${text === undefined ? '' : html`<button ?disabled=${!isWritable()} @click=${edit}>Edit</button>`}${actionButton(remove(entry))}` : '';
  return html`${head(title, 'Key', buttons)}${scrolling(html`
    <div class="card"><header><h3>Value</h3>${text ? iconButton('copy', 'Copy the value', () => copy(text)) : ''}</header>
      ${text ? html`<pre>${text}</pre>` : html`<p class="quiet">${text === '' ? 'The value is empty.' : 'The value is binary data.'}</p>`}</div>
    ${section('Details', facts([
      ['Size', bytes(Math.floor(0.75 * (entry.Value ?? '').replace(/=+$/, '').length))],
      ['Locked by', entry.Session && refLink({ kind: 'Session', namespace: '', name: entry.Session })],
      ['Lock index', entry.LockIndex || undefined],
      ['Flags', entry.Flags ? String(BigInt(entry.Flags)) : undefined],
      ['Modify index', entry.ModifyIndex],
    ]))}${command(`pontoon kv get ${quote(cut(name, 1000))}`)}`)}`;
}

/** @param {string} method @param {string} name @param {number} index @param {string} [body] */
async function write(method, name, index, body) {
  // Flags have 64 bits, which JSON.parse would round.
  const before = index && method === 'PUT' ? await (await askConsul(keyPath(name), { accept: [404] })).text() : '';
  const flags = /"Flags": ?(\d+)/.exec(before)?.[1] ?? 0;
  return (await askConsul(`${keyPath(name)}?cas=${index}&flags=${flags}`, { method, body })).json();
}

/** @param {string} name @param {number} index @param {string} text */
const putCommand = (name, index, text) =>
  `consul kv put -cas -modify-index=${index} ${quote(name)} ${text.length > 200 ? '@FILE' : quote(text)}`;

/** @param {string} name @param {Draft} draft @param {Entry | undefined} entry @param {string} stored @returns {Action} */
function save(name, draft, entry, stored) {
  const index = entry?.ModifyIndex ?? 0;
  const isStale = draft.version !== String(index);
  return {
    label: isStale ? 'Replace their value' : 'Save', title: `Save ${cut(name, 100)}?`, isWide: true, isDangerous: isStale,
    body: () => difference(stored, savedText(draft)),
    command: () => putCommand(name, index, draft.text),
    async run() {
      if (!await write('PUT', name, index, savedText(draft))) throw new Error(`${CHANGED} Cancel to compare; your text is kept.`);
      discard(`key ${name}`);
      return 'Saved the key';
    },
  };
}

/** A key whose name ends with a slash is an empty folder. @param {Entry} entry @returns {Action} */
export const remove = ({ Key: name, ModifyIndex: index }) => ({
  label: name.endsWith('/') ? 'Delete folder' : 'Delete', title: `Delete ${cut(name, 100)}?`, isDangerous: true,
  command: () => `consul kv delete -cas -modify-index=${index} ${quote(name)}`,
  async run() {
    if (!await write('DELETE', name, index)) throw new Error(CHANGED);
    go(linkWith(name.endsWith('/') ? { ...CLOSED, folder: name.replace(/[^/]*\/$/, '') } : CLOSED));
    return `Deleted ${cut(name, 100)}`;
  },
});

/** @param {string} folder @returns {Action} */
export function newKey(folder) {
  let name = folder;
  const draft = { base: '', text: '' };
  return {
    label: 'New key', title: 'New key',
    body: () => html`<label class="entry">Key<input class="mono" required autofocus spellcheck="false" .value=${folder}
      @input=${(/** @type {Event} */ event) => (name = valueOf(event))}></label>${editor('Value', draft, 'Value')}`,
    command: () => putCommand(name || 'KEY', 0, draft.text),
    async run() {
      if (/(^|\/)\.{0,2}\/|(^|\/)\.\.?$/.test(name)) throw new Error('No part of a key may be empty, “.” or “..”.');
      if (!await write('PUT', name, 0, draft.text)) throw new Error('This key already exists.');
      go(linkOpen({ kind: 'Key', namespace: '', name }));
      return 'Created the key';
    },
  };
}
