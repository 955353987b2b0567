// Icons, and the shapes of states. No state shows by its colour alone.

import { html, svg } from '../core/html.js';

/** @import { State } from '../api/types.js' */

const PATHS = {
  search: 'M7 12A5 5 0 1 0 7 2a5 5 0 0 0 0 10m3.6-1.4L14 14',
  close: 'm4 4 8 8m0-8-8 8',
  plus: 'M8 3v10M3 8h10',
  right: 'm6 4 4 4-4 4',
  up: 'M8 13V3M4 7l4-4 4 4',
  down: 'M8 3v10M4 9l4 4 4-4',
  copy: 'M6 6h7.5v7.5H6zM10 3.5v-1H2.5V10h1',
  save: 'M8 2v8M5 7l3 3 3-3M3 13.5h10',
  wide: 'M9.5 2.5h4v4m0-4L9 7M6.5 13.5h-4v-4m0 4L7 9',
  user: 'M8 8a2.75 2.75 0 1 0 0-5.5A2.75 2.75 0 0 0 8 8m-5 6c.3-2.4 2.3-3.5 5-3.5s4.7 1.1 5 3.5',
  lock: 'M3.5 7h9v6.5h-9zm2 0V5a2.5 2.5 0 0 1 5 0v2',
  folder: 'M2 3.5h4.5L8 5.5h6v7H2z',
  key: 'M4 2h5l3 3v9H4zM6.5 8h3m-3 3h3',
  failing: 'M4.2 4.2h7.6v7.6H4.2z',
  warning: 'M8 3.5 13 12.3H3z',
  pending: 'M8 3.5A4.5 4.5 0 1 1 3.5 8',
  fine: 'm3.5 8.5 3 3 6-7',
  unknown: 'm3.5 8 4.5-4.5m-4.5 9 9-9M8 12.5 12.5 8',
};

/** @param {keyof typeof PATHS} name */
export const icon = (name) =>
  html`<svg class="icon ${name}" viewBox="0 0 16 16" aria-hidden="true">${svg`<path d=${PATHS[name]}/>`}</svg>`;

/** @param {State} state @param {import('../core/html.js').View} words */
export const mark = (state, words) =>
  html`<span class="mark ${state}">${icon(state)}<span>${words}</span></span>`;

/** The shape alone, beside words that do not name the state. @param {State} state */
export const shape = (state) =>
  html`<span class="mark ${state}" role="img" aria-label=${state}>${icon(state)}</span>`;
