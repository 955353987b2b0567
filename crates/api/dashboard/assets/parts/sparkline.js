// A small graph without axes.

import { html, svg } from '../core/html.js';

const POINTS_MAX = 60;

/** @param {(number | null)[]} series @param {number[]} [errors] The part of each point that has failed. */
export function sparkline(series, errors = []) {
  const known = series.filter((value) => value !== null);
  if (known.length < 3) return '';
  const top = 1.2 * Math.max(...known) || 1;
  const points = pointsOf(known, top);
  return html`<svg class="spark" viewBox="0 0 100 30" preserveAspectRatio="none" aria-hidden="true">
    ${svg`<polygon points="0,30 ${points} 100,30"/><polyline points=${points}/>`}
    ${errors.some(Boolean) ? svg`<polygon class="failing" points="0,30 ${pointsOf(errors, top)} 100,30"/>` : ''}</svg>`;
}

/** @param {number[]} all @param {number} top */
function pointsOf(all, top) {
  const size = Math.ceil(all.length / POINTS_MAX);
  const values = all.flatMap((_, at) => (at % size ? [] : Math.max(...all.slice(at, at + size))));
  return values.map((value, at) =>
    `${((100 * at) / (values.length - 1)).toFixed(1)},${(30 - (30 * value) / top).toFixed(1)}`).join(' ');
}
