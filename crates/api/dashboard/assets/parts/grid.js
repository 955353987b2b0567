// A list of any length. Only the rows in sight are elements, and only those near them are fetched.

import { changedAt } from '../api/live.js';
import { afterDraw, keep, loading, redraw } from '../core/frame.js';
import { current, html, keyed, repeat } from '../core/html.js';
import { go, linkOpen, refText, route, set } from '../core/route.js';
import { rowHeight, settings } from '../core/settings.js';
import { icon } from './icons.js';
import { failure } from './pieces.js';

/** @import { View } from '../core/html.js' */
/** @import { Rows } from '../api/live.js' */
/** @import { Common } from '../api/types.js' */
/**
 * @template R
 * @typedef {object} Column
 * @property {string} title
 * @property {number} width The least, in pixels.
 * @property {(row: R) => View | undefined} cell
 * @property {number} [grow] Its share of the remaining width.
 * @property {number} [rank] In a narrow list the highest is left out first; without one, never.
 * @property {string} [sort] The field to sort by.
 * @property {boolean} [isNumber]
 * @property {boolean} [isLink] Whether it opens the row.
 */
/**
 * @template R
 * @typedef {object} Grid
 * @property {string} id
 * @property {string} label
 * @property {Column<R>[]} columns
 * @property {(window: {offset: number, limit: number}) => Rows<R>} rows
 * @property {() => View} empty
 * @property {number} [rowsMax] It is as high as its rows, up to so many. Otherwise it fills the view.
 * @property {number} [height] Of a row. Such a list has no visible head.
 * @property {(row: R) => string} [link]
 * @property {Map<string, R>} [selection]
 */
/**
 * @template R
 * @typedef {{element?: HTMLElement, resizes: ResizeObserver, width: number, height: number, top: number,
 *   cursor: number, anchor?: number, isPointed?: boolean, shown?: Rows<R>, gone: Set<string>}} GridState
 */

/** Windows begin and end at multiples of this, so that scrolling seldom asks for another. */
const STEP = 20;
const WINDOW_MAX = 500;
const HEAD_PX = 32;
const CHECK_PX = 32;

/** @template {Common} R @param {Grid<R>} grid @returns {View} */
export function grid(grid) {
  const state = keep(`grid ${grid.id}`, (signal) => {
    const resizes = new ResizeObserver(() => measure(created));
    signal.addEventListener('abort', () => resizes.disconnect());
    /** @type {GridState<R>} */
    const created = { resizes, width: 0, height: innerHeight, top: 0, cursor: 0, gone: new Set() };
    return created;
  });
  const height = grid.height ?? rowHeight();
  const first = Math.floor(state.top / height);
  const inSight = grid.rowsMax ?? Math.ceil(state.height / height);
  const list = held(state, grid.rows(windowFor(first, inSight, grid.selection?.size ? state.anchor : undefined)));
  if (!list.total) {
    Object.assign(state, { top: 0, cursor: 0, isPointed: false });
    return list.error ? failure(list.error) : list.asked === undefined ? loading : grid.empty();
  }
  afterDraw(() => attach(state, grid.id));
  state.cursor = Math.min(state.cursor, list.total - 1);
  const columns = fitting(grid.columns, (state.width || innerWidth) - (grid.selection ? CHECK_PX : 0));
  const start = Math.max(list.offset, first - 4);
  const rows = list.rows.slice(start - list.offset, Math.max(0, first + inSight + 4 - list.offset));
  const widths = columns.map(({ width, grow, isLink }) =>
    (grow ? `minmax(${isLink ? 0 : width}px,${grow}fr)` : `${width}px`));
  const head = grid.height ? 0 : HEAD_PX;
  const style = `--columns:${grid.selection ? `${CHECK_PX}px ` : ''}${widths.join(' ')};--row:${height}px;`
    + `--rows:${list.total};${grid.rowsMax ? `flex:none;max-height:${head + grid.rowsMax * height + 2}px` : ''}`;
  const point = (/** @type {PointerEvent} */ event) => {
    const isPointed = event.type === 'pointermove' && event.pointerType === 'mouse';
    if (isPointed !== state.isPointed) redraw();
    state.isPointed = isPointed;
  };
  const hasCursor = state.cursor >= start && state.cursor < start + rows.length;
  return keyed(grid.id, html`<div id=${grid.id} class="grid ${grid.height ? 'headless' : ''}" role="grid"
    tabindex="0" aria-label=${grid.label} aria-rowcount=${list.total + 1} .style=${style}
    aria-multiselectable=${grid.selection && 'true'}
    aria-activedescendant=${hasCursor ? `${grid.id}-${state.cursor}` : undefined}
    @scroll=${() => measure(state)} @keydown=${(/** @type {KeyboardEvent} */ event) => onKey(event, grid, state)}>
    <div role="row" class="head" aria-rowindex="1">
      ${grid.selection && html`<div role="columnheader"><span class="unseen">Selected</span></div>`}
      ${columns.map((column) => heading(column, !grid.rowsMax))}
    </div>
    <div role="rowgroup" @pointermove=${point} @pointerleave=${point}>
      ${repeat(rows, (row) => row.id, (row, at) => line(grid, state, columns, row, start + at))}
    </div>
  </div>`);
}

/** The window includes where a selection began. @param {number} first @param {number} inSight @param {number} [anchor] */
function windowFor(first, inSight, anchor = first) {
  const from = Math.abs(anchor - first) < WINDOW_MAX - inSight - 4 * STEP ? anchor : first;
  const offset = Math.max(0, Math.floor(Math.min(first, from) / STEP - 1) * STEP);
  const end = Math.ceil(Math.max(first + inSight, from) / STEP + 1) * STEP;
  return { offset, limit: Math.min(WINDOW_MAX, Math.max(3 * STEP, end - offset)) };
}

/**
 * Under the pointer the rows keep their places: those that have left stay pale, and new ones follow.
 * @template {Common} R @param {GridState<R>} state @param {Rows<R>} list
 */
function held(state, list) {
  const { shown } = state;
  state.gone.clear();
  if (!state.isPointed || !shown || shown.asked !== list.asked) return (state.shown = list);
  const fresh = new Map(list.rows.map((row) => [row.id, row]));
  const rows = shown.rows.map((row) => {
    const latest = fresh.get(row.id);
    if (!fresh.delete(row.id)) state.gone.add(row.id);
    return latest ?? row;
  });
  rows.push(...[...fresh.values()].slice(0, Math.max(0, WINDOW_MAX - rows.length)));
  return (state.shown = { ...list, rows, total: Math.max(list.total, list.offset + rows.length) });
}

/** @template R @param {GridState<R>} state @param {string} id */
function attach(state, id) {
  const element = document.getElementById(id);
  if (!element || element === state.element) return;
  state.element = element;
  state.resizes.disconnect();
  state.resizes.observe(element);
}

/** @template R @param {GridState<R>} state */
function measure(state) {
  const { clientWidth: width = 0, clientHeight: height, scrollTop: top } = state.element ?? {};
  if (width) Object.assign(state, { width, height, top });
  redraw();
}

/** @template R @param {Column<R>[]} columns @param {number} width */
function fitting(columns, width) {
  let room = width - 24;
  const byRank = columns.toSorted((a, b) => (a.rank ?? 0) - (b.rank ?? 0));
  const fits = new Set(byRank.filter((column) => (room -= column.width) >= 0 || !column.rank));
  return columns.filter((column) => fits.has(column));
}

/** @template R @param {Column<R>} column @param {boolean} isSortable */
function heading({ title, sort, isNumber }, isSortable) {
  const order = [sort, `-${sort}`].indexOf(route.params.sort ?? '');
  const press = () => set({ sort: [sort, `-${sort}`, ''][order + 1] });
  return html`<div role="columnheader" class=${isNumber ? 'number' : ''}
    aria-sort=${isSortable ? ['ascending', 'descending'][order] : undefined}>${sort && isSortable
    ? html`<button @click=${press}>${title}${order < 0 ? '' : icon(order ? 'down' : 'up')}</button>`
    : title}</div>`;
}

/** @template {Common} R @param {Grid<R>} grid @param {R} row */
const linkOf = (grid, row) => (grid.link ?? linkOpen)(row);

/**
 * @template {Common} R @param {Grid<R>} grid @param {GridState<R>} state @param {Column<R>[]} columns
 * @param {R} row @param {number} index
 */
function line(grid, state, columns, row, index) {
  const isSelected = grid.selection?.has(row.id);
  const click = (/** @type {MouseEvent} */ event) => {
    const target = /** @type {Element} */ (event.target);
    state.cursor = index;
    if (grid.selection && (event.shiftKey || target.closest('.check'))) {
      if (target.closest('a')) event.preventDefault();
      getSelection()?.removeAllRanges();
      select(grid.selection, state, event.shiftKey);
    } else if (!target.closest('a, button') && getSelection()?.isCollapsed) go(linkOf(grid, row));
  };
  const classes = {
    cursor: index === state.cursor,
    open: !grid.link && refText(row) === route.params.open,
    gone: state.gone.has(row.id),
    changed: performance.now() - (changedAt.get(row) ?? -Infinity) < 1000,
  };
  return html`<div role="row" id="${grid.id}-${index}" aria-rowindex=${index + 2} aria-selected=${isSelected}
    class=${Object.entries(classes).flatMap(([name, isOn]) => (isOn ? name : [])).join(' ')}
    .style=${`--at:${index}`} @click=${click}>
    ${grid.selection && html`<div role="gridcell" class="check"><input type="checkbox" tabindex="-1"
      aria-label="Select ${row.name}" .checked=${current(Boolean(isSelected))}></div>`}
    ${columns.map(({ cell, isNumber, isLink }) => html`<div role="gridcell" class=${isNumber ? 'number' : ''}>${isLink
      ? html`<a class="name" tabindex="-1" href=${linkOf(grid, row)}>${cell(row)}</a>`
      : cell(row)}</div>`)}
  </div>`;
}

/**
 * Selects the row at the cursor, or all from the one that was selected last.
 * @template {Common} R @param {Map<string, R>} selection @param {GridState<R>} state @param {boolean} isRange
 */
function select(selection, state, isRange) {
  const { rows = [], offset = 0 } = state.shown ?? {};
  const anchor = isRange && selection.size ? (state.anchor ?? state.cursor) : state.cursor;
  const from = Math.max(0, Math.min(anchor, state.cursor) - offset);
  for (const row of rows.slice(from, Math.max(0, Math.max(anchor, state.cursor) - offset + 1))) {
    if (isRange || !selection.delete(row.id)) selection.set(row.id, row);
  }
  state.anchor = anchor;
  redraw();
}

/** @template {Common} R @param {KeyboardEvent} event @param {Grid<R>} grid @param {GridState<R>} state */
function onKey(event, grid, state) {
  const { shown, element } = state;
  if (event.target !== element || !shown || event.ctrlKey || event.metaKey || event.altKey) return;
  if (/^\w$/.test(event.key) && settings.shortcuts !== 'on') return;
  const height = grid.height ?? rowHeight();
  const room = element.clientHeight - (grid.height ? 0 : HEAD_PX);
  const page = Math.floor(room / height);
  const row = shown.rows[state.cursor - shown.offset];
  const step = {
    ArrowDown: 1, j: 1, ArrowUp: -1, k: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity,
  }[event.key];
  const tab = { l: 'logs', t: 'terminal', y: 'yaml', e: 'events' }[event.key];
  if (step) {
    const range = event.shiftKey && grid.selection;
    if (range && !range.size) select(range, state, false);
    state.cursor = Math.max(0, Math.min(shown.total - 1, state.cursor + step));
    if (range) select(range, state, true);
    const top = state.cursor * height;
    element.scrollTop = Math.max(Math.min(element.scrollTop, top), top + height - room);
    measure(state);
  } else if (event.key === 'Enter' && row) go(linkOf(grid, row));
  else if (tab && row && !grid.link) go(linkOpen(row, { tab }));
  else if (event.key === ' ' && grid.selection) select(grid.selection, state, event.shiftKey);
  else return;
  event.preventDefault();
  event.stopPropagation();
}
