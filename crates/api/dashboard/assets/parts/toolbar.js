// The filter above a list, and the same filter for lists that the browser holds whole.

import { number } from '../core/format.js';
import { current, html, valueOf } from '../core/html.js';
import { route, set } from '../core/route.js';
import { icon } from './icons.js';
import { toggle } from './pieces.js';

/** @import { View } from '../core/html.js' */
/** @import { Rows } from '../api/live.js' */
/** @import { Common, State } from '../api/types.js' */

/** The worst first. @type {State[]} */
export const STATES = ['failing', 'warning', 'pending', 'unknown', 'fine'];

/** What the address asks of the view's list. */
export function listQuery() {
  const { q, state, sort } = route.params;
  return {
    filter: q,
    state: STATES.find((known) => known === state),
    sort: sort?.replace(/^-/, ''),
    descending: sort?.startsWith('-') || undefined,
  };
}

export const isFiltered = () => Boolean(route.params.q || route.params.state);

export const noMatch = () => html`<div class="empty"><h2>Nothing matches</h2>
  <button @click=${() => set({ q: '', state: '' })}>Clear the filter</button></div>`;

/** @param {string} noun */
export const filterField = (noun) => html`<label class="field">${icon('search')}<input id="filter" type="search" maxlength="200"
  spellcheck="false" autocomplete="off" placeholder="Filter ${noun}" aria-label="Filter ${noun}" .value=${current(route.params.q ?? '')}
  @input=${(/** @type {Event} */ event) => set({ q: valueOf(event) })}></label>`;

/**
 * @param {string} noun @param {Rows<unknown>} list @param {View} [more]
 * @param {Partial<Record<State, string>>} [words] For the states.
 */
export function toolbar(noun, { counts, asked, error }, more = '', words = {}) {
  const { state: chosen } = route.params;
  const all = STATES.reduce((sum, state) => sum + (counts[state] ?? 0), 0);
  const states = STATES.filter((state) => state === chosen || (counts[state] && counts.fine !== all));
  return html`<div class="toolbar">
    ${filterField(noun)}
    <div class="chips" role="group" aria-label="State">
      ${toggle(html`All ${asked === undefined || error ? '' : html`<span class="quiet">${number(all)}</span>`}`, !chosen, () => set({ state: '' }))}
      ${states.map((state) => toggle(
        html`${icon(state)}<span class="capital">${words[state] ?? state}</span>
          <span class="quiet">${number(counts[state] ?? 0)}</span>`,
        state === chosen, (isOn) => set({ state: isOn ? state : '' })))}
    </div>
    <div class="end">${more}</div>
  </div>`;
}

/** @param {{state: State}} a @param {{state: State}} b */
export const worstFirst = (a, b) => STATES.indexOf(a.state) - STATES.indexOf(b.state);

/** @template {Common} R @param {R[]} rows @param {string} [asked] @returns {Rows<R>} */
export const whole = (rows, asked) => ({ rows, offset: 0, total: rows.length, counts: {}, asked });

/** @param {string | undefined} filter @returns {(text: string) => boolean} */
export function matcher(filter = '') {
  const words = filter.toLowerCase().split(/\s+/);
  return (text) => words.every((word) => text.toLowerCase().includes(word));
}
