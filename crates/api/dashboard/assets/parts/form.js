// The fields of forms. Each shows and changes one property of an object.

import { redraw } from '../core/frame.js';
import { current, html, valueOf } from '../core/html.js';

/** @import { View } from '../core/html.js' */
/** @typedef {Record<string, string>} Values */
/**
 * @typedef {object} FieldOptions
 * @property {'text' | 'password' | 'port' | 'datetime-local' | 'lines'} [type]
 * @property {boolean} [isRequired]
 * @property {boolean} [isFirst] Whether it gets the focus.
 * @property {string} [example]
 * @property {string} [pattern]
 * @property {View} [hint]
 */

export const HOST_PATTERN = '(\\*\\.)?[A-Za-z0-9]([A-Za-z0-9.\\-]*[A-Za-z0-9])?';

/** @param {Values} values @param {string} name */
const setter = (values, name) => (/** @type {Event} */ event) => {
  values[name] = valueOf(event);
  redraw();
};

/** @param {string} label @param {string} name @param {View | undefined} hint @param {View} control */
const entry = (label, name, hint, control) => html`<div class="entry"><label for="field-${name}">${label}</label>
  ${control}${hint ? html`<small id="hint-${name}">${hint}</small>` : ''}</div>`;

/** @param {string} label @param {Values} values @param {string} name @param {FieldOptions} [options] */
export function field(label, values, name, { type = 'text', isRequired, isFirst, example, pattern, hint } = {}) {
  const [value, described, isPort] = [current(values[name] ?? ''), hint ? `hint-${name}` : undefined, type === 'port'];
  return entry(label, name, hint, type === 'lines'
    ? html`<textarea id="field-${name}" class="editor" wrap="off" spellcheck="false" autocapitalize="off" placeholder=${example}
      aria-describedby=${described} ?required=${isRequired} ?autofocus=${isFirst} .value=${value} @input=${setter(values, name)}></textarea>`
    : html`<input id="field-${name}" type=${isPort ? 'number' : type} min=${isPort ? 1 : undefined} max=${isPort ? 65_535 : undefined}
      step=${type === 'datetime-local' ? 1 : undefined} spellcheck="false" autocapitalize="off" autocomplete=${type === 'password' ? 'new-password' : 'off'} placeholder=${example}
      title=${pattern === HOST_PATTERN ? 'A domain, without https:// or a path' : undefined}
      pattern=${pattern} aria-describedby=${described} ?required=${isRequired} ?autofocus=${isFirst}
      .value=${value} @input=${setter(values, name)}>`);
}

/**
 * @param {string} label @param {Values} values @param {string} name
 * @param {string[][]} options Values and their words. @param {View} [hint]
 */
export const pick = (label, values, name, options, hint) => entry(label, name, hint,
  html`<select id="field-${name}" aria-describedby=${hint ? `hint-${name}` : undefined} @input=${setter(values, name)}>
    ${options.map(([option, words]) =>
      html`<option .value=${option} .selected=${current(option === (values[name] ?? ''))}>${words ?? option}</option>`)}</select>`);

/** Its value is `true` or empty. @param {string} label @param {Values} values @param {string} name */
export function tick(label, values, name) {
  const change = (/** @type {Event} */ event) => {
    values[name] = /** @type {HTMLInputElement} */ (event.target).checked ? 'true' : '';
    redraw();
  };
  return html`<label class="tick"><input type="checkbox" .checked=${current(Boolean(values[name]))} @input=${change}>${label}</label>`;
}

/** Side by side, where they fit. @param {View[]} fields */
export const beside = (...fields) => html`<div class="fields">${fields}</div>`;

/** Fields that few need. @param {string} title @param {View[]} fields */
export const more = (title, ...fields) => html`<details class="more"><summary>${title}</summary><div>${fields}</div></details>`;
