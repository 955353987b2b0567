// The pieces of an open object: its head, sections and facts.

import { count } from '../core/format.js';
import { cut, html } from '../core/html.js';
import { CLOSED, go, linkWith, route, set } from '../core/route.js';
import { iconButton } from '../parts/pieces.js';

/** @import { View } from '../core/html.js' */

const TAGS_MAX = 64;

/** @param {View} name @param {View} line Below the name. @param {View} [buttons] */
export const head = (name, line, buttons = '') => html`<header>
  <div class="title"><h2>${name}</h2><p>${line}</p></div>
  <div class="buttons">${buttons}</div>
  <div class="window">
    <span class="desktop">${iconButton('wide', route.params.wide ? 'Show the list, too' : 'Fill the window',
      () => set({ wide: route.params.wide ? '' : '1' }))}</span>
    ${iconButton('close', 'Close', () => go(linkWith(CLOSED)))}
  </div></header>`;

/** @param {View} content */
export const scrolling = (content) => html`<div class="body" tabindex="0" role="group" aria-label="Content">${content}</div>`;

/** @param {string} title @param {View} content @param {View} [buttons] */
export const section = (title, content, buttons) => html`<section>${buttons
  ? html`<header><h3>${title}</h3><div class="buttons">${buttons}</div></header>` : html`<h3>${title}</h3>`}${content}</section>`;

/** The same in a view, where no name of an object is above it. @param {string} title @param {View} content @param {View} [buttons] */
export const chapter = (title, content, buttons) =>
  html`<section><header><h2>${title}</h2><div class="buttons">${buttons}</div></header>${content}</section>`;

/** @param {View} text */
export const note = (text) => html`<p class="note">${text}</p>`;

/** The last cell of a table's row, whose column has no title. @param {View[]} buttons */
export const rowButtons = (...buttons) => html`<div class="buttons">${buttons}</div>`;

/** Those without a value are left out. @param {[string, View | undefined][]} pairs */
export const facts = (pairs) => html`<dl class="facts">${pairs.map(([name, value]) =>
  (value === undefined || value === '' ? '' : html`<dt>${cut(name, 300)}</dt><dd>${value}</dd>`))}</dl>`;

/** @param {string | undefined} text */
export const mono = (text) => text && html`<code>${cut(text, 1000)}</code>`;

/** @param {string[] | null | undefined} words */
export function tags(words) {
  if (!words?.length) return undefined;
  return html`<span class="tags">${words.slice(0, TAGS_MAX).map((word) => html`<span class="tag">${cut(word, 200)}</span>`)}
    ${words.length > TAGS_MAX ? html`<small>and ${count(words.length - TAGS_MAX, 'other')}</small>` : ''}</span>`;
}

/** @param {Record<string, string> | null | undefined} labels */
export const labelTags = (labels) => tags(Object.entries(labels ?? {}).map(([name, value]) => `${name}=${value}`));

/**
 * A short table. On a phone each row is a block.
 * @param {string[]} titles @param {(View | undefined)[][]} rows
 */
export const table = (titles, rows) => html`<table>
  <thead><tr>${titles.map((title) => html`<th scope="col">${title || html`<span class="unseen">Actions</span>`}</th>`)}</tr></thead>
  <tbody>${rows.map((cells) => html`<tr>${cells.map((cell, at) => html`<td data-title=${titles[at]}>${cell}</td>`)}</tr>`)}</tbody></table>`;
