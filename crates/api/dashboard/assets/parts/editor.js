// Text that is edited: drafts that outlive their view, the field, and the difference to review.

import { hunks } from '../core/diff.js';
import { redraw } from '../core/frame.js';
import { current, cut, html, valueOf } from '../core/html.js';
import { checks } from '../core/unsaved.js';

/** `owner` is the open object that it edits. @typedef {{base: string, text: string, owner?: string, version?: string, error?: Error}} Draft */

const CONTEXT_LINES = 2;
const DIFF_LINES_MAX = 400;

/** What has been typed and not saved, until the tab closes. @type {Map<string, Draft>} */
export const drafts = new Map();

checks.add(() => [...drafts.values()].some((draft) => draft.text !== draft.base));

/** @param {string} key */
export function discard(key) {
  drafts.delete(key);
  redraw();
}

/** @param {string} label @param {Draft} draft @param {string} [placeholder] */
export function editor(label, draft, placeholder) {
  const onInput = (/** @type {Event} */ event) => {
    draft.text = valueOf(event);
    redraw();
  };
  return html`<textarea class="editor" aria-label=${label} placeholder=${placeholder} spellcheck="false" wrap="off"
    autocapitalize="off" ?data-kept=${[...drafts.values()].includes(draft)} .value=${current(draft.text)} @input=${onInput}></textarea>`;
}

/** A field has only line feeds. Untouched lines get their own endings back, and new lines get CRLF if all had it. @param {Draft} draft */
export function savedText({ base, text }) {
  if (!base.includes('\r')) return text;
  const linesOf = (/** @type {string} */ some) => some.split(/(?<=\n|\r(?!\n))/);
  const typed = (/** @type {string} */ line) => line.replace(/\r\n?/, '\n');
  const ending = /(?<!\r)\n|\r(?!\n)/.test(base) ? '\n' : '\r\n';
  const lines = linesOf(base);
  for (const { from, to, lines: added } of hunks(lines.map(typed), linesOf(text).map(typed)).reverse()) {
    lines.splice(from, to - from, added.join('').replaceAll('\n', ending));
  }
  return lines.join('');
}

/** @param {string} before @param {string} after */
export function difference(before, after) {
  const lines = before ? before.split('\n') : [];
  /** @type {string[][]} */
  let shown = [];
  let end = 0;
  hunks(lines, after ? after.split('\n') : []).forEach(({ from, to, lines: added }, at, all) => {
    const start = Math.max(end, from - CONTEXT_LINES);
    if (at && start > end) shown.push(['', '⋯']);
    end = Math.min(to + CONTEXT_LINES, all[at + 1]?.from ?? Infinity);
    const signed = (/** @type {string} */ sign, /** @type {string[]} */ some) => some.map((line) => [sign, line]);
    shown = shown.concat(signed(' ', lines.slice(start, from)), signed('-', lines.slice(from, to)), signed('+', added), signed(' ', lines.slice(to, end)));
  });
  if (!shown.length) return html`<p class="note">No changes.</p>`;
  if (shown.length > DIFF_LINES_MAX) shown = [...shown.slice(0, DIFF_LINES_MAX), ['', `and ${shown.length - DIFF_LINES_MAX} more lines`]];
  return html`<div class="diff" tabindex="0" role="group" aria-label="Changes">${shown.map(([sign, line]) =>
    html`<div class=${{ '+': 'added', '-': 'removed' }[sign] ?? 'quiet'}>${sign} ${cut(line, 500)}</div>`)}</div>`;
}

/** @param {string} base64 @returns {string | undefined} Nothing unless it is UTF-8. */
export function decoded(base64) {
  try {
    const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}
