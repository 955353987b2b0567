// Lit's templates, with one addition: whatever text they get is made harmless to read.

import { keyed as litKeyed } from '../vendor/lit/directives/keyed.js';
import { live } from '../vendor/lit/directives/live.js';
import { repeat as litRepeat } from '../vendor/lit/directives/repeat.js';
import * as lit from '../vendor/lit/lit-html.js';

/** @typedef {object | string | number | symbol} View What a template can show. */

const TEXT_MAX = 20_000;
/** Control characters but tab and line feed, and those that reorder or hide text. */
const INVISIBLE = /[^\P{Cc}\t\n]|[\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu;

/** @param {string} text @param {number} max */
export function cut(text, max) {
  if (text.length <= max) return text;
  return `${text.slice(0, max)}… (${(text.length - max).toLocaleString('en')} more characters)`;
}

/** Replaces invisible characters by their symbols or numbers. @param {string} text */
export function visible(text) {
  return text.replace(INVISIBLE, (character) => {
    const code = character.charCodeAt(0);
    if (code < 32) return String.fromCharCode(0x2400 + code);
    return `‹U+${code.toString(16).toUpperCase().padStart(4, '0')}›`;
  });
}

/** @param {unknown} value @returns {unknown} */
function harmless(value) {
  if (typeof value === 'string') return visible(cut(value, TEXT_MAX));
  if (Array.isArray(value)) return value.map(harmless);
  return value ?? lit.nothing;
}

/**
 * Properties, such as the `.value` of a field, get their text as it is. An attribute whose value
 * is undefined is left out.
 * @param {TemplateStringsArray} strings @param {unknown[]} values @returns {View}
 */
export function html(strings, ...values) {
  const isProperty = (/** @type {number} */ at) => /\s\.\w+=$/.test(strings[at].slice(-16));
  const safe = values.map((value, at) =>
    typeof value === 'string' && isProperty(at) ? value : harmless(value));
  return lit.html(strings, ...safe);
}

/** @type {(strings: TemplateStringsArray, ...values: unknown[]) => View} */
export const svg = lit.svg;
/** @type {(view: View, parent: HTMLElement) => void} */
export const render = /** @type {any} */ (lit.render);
/** New elements whenever the key changes. @type {(key: string, view: View) => View} */
export const keyed = litKeyed;
/** @type {<T>(items: T[], key: (item: T) => unknown, view: (item: T, at: number) => View) => View} */
export const repeat = litRepeat;
/** For properties that the user changes, too. @type {(value: string | boolean) => View} */
export const current = live;

/** The text of the field that an event is from. @param {Event} event */
export const valueOf = (event) => /** @type {HTMLInputElement} */ (event.target).value;
