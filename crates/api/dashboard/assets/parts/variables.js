// A table of variables, whose values show only on request, and the fields that change one.

import { keep, redraw } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { rowButtons, table } from '../detail/frame.js';
import { actionButton } from './dialog.js';
import { difference } from './editor.js';
import { field } from './form.js';
import { copy, iconButton } from './pieces.js';

/** @import { View } from '../core/html.js' */
/** @import { Action } from './dialog.js' */
/** @import { Values } from './form.js' */
/** `source` says where a variable without a value gets it. @typedef {{name: string, value?: string, source?: View, remark?: string, actions: Action[]}} Variable */

const VARIABLES_MAX = 500;

/** @param {string} key Unique in a frame. @param {Variable[]} variables */
export function variableTable(key, variables) {
  const shown = keep(`shown ${key}`, () => /** @type {Set<string>} */ (new Set()));
  const flip = (/** @type {string} */ name) => {
    if (!shown.delete(name)) shown.add(name);
    redraw();
  };
  return table(['Name', 'Value', ''], variables.slice(0, VARIABLES_MAX).map(({ name, value, source, remark, actions }) => [
    html`<code>${cut(name, 200)}</code>${remark && html`<small>${remark}</small>`}`,
    value === undefined ? source : html`<code>${shown.has(name) || !value ? cut(value, 2000) : '••••••••'}</code>`,
    rowButtons(value === undefined ? '' : html`<button class="plain toggle" aria-label="Show ${name}" aria-pressed=${shown.has(name)}
      @click=${() => flip(name)}>Show</button>${iconButton('copy', `Copy ${name}`, () => copy(value))}`,
    actions.map((action) => actionButton(action, '', name))),
  ]));
}

/** @param {Values} values With `name` and `value`. @param {boolean} isNew @param {string} pattern Of names. */
export const variableFields = (values, isNew, pattern) => html`
  ${isNew ? field('Name', values, 'name', { isRequired: true, isFirst: true, pattern, example: 'LOG_LEVEL' }) : ''}
  ${field('Value', values, 'value', { isFirst: !isNew, type: values.hasLines ? 'lines' : 'text' })}`;

/** @param {string} [name] @param {string} [value] @returns {Values} */
export const variableValues = (name = '', value = '') => ({ name, value, hasLines: value.includes('\n') ? 'true' : '' });

/** @param {Values} values @param {string | undefined} before */
export const variableDifference = ({ name, value }, before) =>
  (name ? difference(before === undefined ? '' : `${name}=${before}`, `${name}=${value}`) : '');

/** The variables of a text like `.env`, taken literally. @param {string} text */
export function parseVariables(text = '') {
  const lines = text.split('\n').map((line) => line.trim());
  return Object.fromEntries(lines.flatMap((line, at) => {
    if (!line || line.startsWith('#')) return [];
    const [, name, value] = /^(?:export +)?([A-Za-z_]\w*) *= *(.*)$/.exec(line) ?? [];
    if (!name) throw new Error(`Line ${at + 1} of the variables is not NAME=VALUE.`);
    return [[name, /^(["'])(.*)\1$/.exec(value)?.[2] ?? value]];
  }));
}

/** The names in such a text, even while it has mistakes. @param {string} text */
export const variableNames = (text = '') => [...new Set([...text.matchAll(/^ *(?:export +)?([A-Za-z_]\w*) *=/gm)].map((match) => match[1]))];

/** Values do not belong in a shell's history. @param {string[]} names */
export const envFlags = (names) => names.map((name) => ` --env ${name}=VALUE`).join('');
