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
/** `source` says where a variable without a value gets it. @typedef {{name: string, value?: string, source?: View, actions: Action[]}} Variable */

const VARIABLES_MAX = 500;

/** @param {string} key Unique in a frame. @param {Variable[]} variables */
export function variableTable(key, variables) {
  const shown = keep(`shown ${key}`, () => /** @type {Set<string>} */ (new Set()));
  const flip = (/** @type {string} */ name) => {
    if (!shown.delete(name)) shown.add(name);
    redraw();
  };
  return table(['Name', 'Value', ''], variables.slice(0, VARIABLES_MAX).map(({ name, value, source, actions }) => [
    html`<code>${cut(name, 200)}</code>`,
    value === undefined ? source : html`<code>${shown.has(name) || !value ? cut(value, 2000) : '••••••••'}</code>`,
    rowButtons(value === undefined ? '' : html`<button class="plain toggle" aria-label="Show ${name}" aria-pressed=${shown.has(name)}
      @click=${() => flip(name)}>Show</button>${iconButton('copy', `Copy ${name}`, () => copy(value))}`,
    actions.map((action) => actionButton(action, '', name))),
  ]));
}

/** @param {Values} values With `name` and `value`. @param {boolean} isNew @param {string} pattern Of names. @param {boolean} [isHidden] */
export const variableFields = (values, isNew, pattern, isHidden) => html`
  ${isNew ? field('Name', values, 'name', { isRequired: true, isFirst: true, pattern, example: 'LOG_LEVEL' }) : ''}
  ${field('Value', values, 'value', {
    isFirst: !isNew, type: 'lines', isRequired: isHidden, hint: isHidden ? 'The current value is hidden. What you enter replaces all of it.' : '',
  })}`;

/** A field has only line feeds, so pass its text through `savedText`. @param {string} [name] @param {string} [value] @returns {Values} */
export const variableValues = (name = '', value = '') => ({ name, value: value.replace(/\r\n?/g, '\n') });

/** @param {Values} values @param {string | undefined} before */
export const variableDifference = ({ name, value }, before) =>
  (name ? difference(before === undefined ? '' : `${name}=${before}`, `${name}=${value}`) : '');

/** The names in a text like `.env`, even while it has mistakes. @param {string} text */
export const variableNames = (text = '') => [...new Set([...text.matchAll(/^ *(?:export +)?([A-Za-z_]\w*) *=/gm)].map((match) => match[1]))];

/** Values do not belong in a shell's history. @param {string[]} names */
export const envFlags = (names) => names.map((name) => ` --env ${name}=VALUE`).join('');
