// A chart over time, with optional markers for events such as deploys.

import { date, time } from '../core/format.js';
import { addStyles, afterDraw, keep, redraw } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { isDark } from '../core/settings.js';
import uPlot from '../vendor/uplot/uplot.js';

/** @import { History } from '../api/types.js' */
/**
 * `least` is how far its axis reaches in any case. With `hasErrors`, the second line is red.
 * @typedef {{title: string, lines: Record<string, string>, format: (value: number) => string, isBytes?: boolean, least?: number,
 *   hasErrors?: boolean}} Chart
 */
/** @typedef {{at: number, label: string, title: string, hasFailed: boolean}} Marker */

await addStyles(new URL('../vendor/uplot/uplot.css', import.meta.url));

const HEIGHT = 150;
/** The space around the lines, in pixels. */
const MARGIN = { top: 8, right: 16, bottom: 24, left: 68 };
const DAY = 86_400;
const TIME_STEPS = [60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, DAY / 2, DAY, 2 * DAY];
const BINARY_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);
/** The share of the width that a marker's label needs. */
const LABEL_WIDTH = 0.09;
const Plot = /** @type {any} */ (uPlot);

/** A young history fills ten minutes, so that its labels differ. @param {number} first @param {number} last */
const timeRange = (first, last) => [Math.min(first, last - 600), last];

/**
 * @param {string} subject Another subject gets another chart. @param {Chart} chart @param {History} history
 * @param {{period?: string, markers?: Marker[]}} [options] The markers are ordered newest first.
 */
export function figure(subject, chart, history, { period = 'hour', markers = [] } = {}) {
  const id = `chart-${Object.keys(chart.lines)[0]}`;
  const key = `${id} ${subject} ${isDark()}`;
  const state = keep(key, (signal) => {
    /** @type {{plot?: any, history?: History}} */
    const created = {};
    afterDraw(() => (created.plot = plot(/** @type {HTMLElement} */ (document.getElementById(id)), chart, signal)));
    return created;
  });
  const series = Object.keys(chart.lines).map((name) => history.series[name] ?? []);
  const length = Math.max(...series.map((points) => points.length));
  const timeOf = (/** @type {number} */ at) => history.start + at * history.step;
  if (state.history !== history) {
    state.history = history;
    const times = Array.from({ length }, (_, at) => timeOf(at));
    afterDraw(() => state.plot.setData([times, ...series.map((points) => times.map((_, at) => points[at] ?? null))]));
  }
  const at = state.plot?.cursor.idx ?? null;
  const values = series.map((points) => (at === null ? points.findLast((point) => point !== null) : points[at]) ?? null);
  const peak = Math.max(0, ...series.flat().filter((point) => point !== null));
  return keyed(key, html`<figure class=${chart.hasErrors ? 'with-errors' : ''}><figcaption><h3>${chart.title}</h3>
    ${at === null ? '' : html`<small>${period === 'hour' ? time(timeOf(at)) : date(timeOf(at)).slice(5, 16)}</small>`}
    ${Object.values(chart.lines).map((words, line) => html`<span class="series line-${line}">
      <b>${values[line] === null ? '–' : chart.format(values[line])}</b> ${words}</span>`)}</figcaption>
    <div class="canvas">
      <div id=${id} class="plot" role="img" aria-label="${chart.title} in the last ${period}, at most ${chart.format(peak)}"></div>
      ${markers.length ? markerLines(markers, timeRange(history.start, timeOf(length - 1))) : ''}</div></figure>`);
}

/** Of markers that are close together, only the newest has a label. @param {Marker[]} markers @param {number[]} range */
function markerLines(markers, [from, to]) {
  let labelled = Infinity;
  const lines = markers.map(({ at, label, title, hasFailed }) => {
    const position = Math.max(0, Math.min(1, (at - from) / (to - from)));
    const hasLabel = labelled - position > LABEL_WIDTH;
    if (hasLabel) labelled = position;
    return html`<span class="marker ${hasFailed ? 'failing' : ''}" title=${title}
      .style=${`left:${100 * position}%`}>${hasLabel ? html`<b>${label}</b>` : ''}</span>`;
  });
  const { top, right, bottom, left } = MARGIN;
  return html`<div class="markers" aria-hidden="true" .style=${`inset:${top}px ${right}px ${bottom}px ${left}px`}>${lines}</div>`;
}

/** The points without a neighbor, which no line would show. @param {(number | null)[]} points */
function isolated(points) {
  const isKnown = (/** @type {number} */ at) => (points[at] ?? null) !== null;
  const found = points.flatMap((_, at) => (isKnown(at) && !isKnown(at - 1) && !isKnown(at + 1) ? at : []));
  return found.length ? found : null;
}

/** @param {unknown} _ @param {number[]} ticks */
function timeLabels(_, ticks) {
  const isDays = ticks.length > 1 && ticks[1] - ticks[0] > DAY / 2;
  return ticks.map((at) => (isDays ? date(at).slice(5, 10) : time(at).slice(0, 5)));
}

/** @param {HTMLElement} parent @param {Chart} chart @param {AbortSignal} signal */
function plot(parent, chart, signal) {
  // The element has the colours as properties, since a canvas does not know variables.
  const { color, borderTopColor: rule, outlineColor: first, textDecorationColor: second, fontFamily } = getComputedStyle(parent);
  const axis = { stroke: color, font: `11px ${fontFamily}`, ticks: { show: false }, gap: 6 };
  const valueLabels = (/** @type {unknown} */ _, /** @type {number[]} */ ticks) => ticks.map(chart.format);
  const lines = [{ stroke: first, fill: first.replace(')', ', 0.1)') }, { stroke: second, dash: [5, 3] }];
  const filter = (/** @type {{data: (number | null)[][]}} */ { data }, /** @type {number} */ line) => isolated(data[line]);
  const instance = new Plot({
    width: parent.clientWidth,
    height: HEIGHT,
    padding: [MARGIN.top, MARGIN.right, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: 'charts' } },
    hooks: { setCursor: [redraw] },
    scales: {
      x: { range: (/** @type {unknown} */ _, /** @type {number} */ min, /** @type {number} */ max) => timeRange(min, max) },
      y: { range: (/** @type {unknown[]} */ ...range) => [0, Math.max(chart.least ?? 0, 1.15 * Number(range[2])) || 1] },
    },
    axes: [
      { ...axis, size: MARGIN.bottom, space: 70, incrs: TIME_STEPS, grid: { show: false }, values: timeLabels },
      { ...axis, size: MARGIN.left, space: 30, grid: { stroke: rule, width: 1 }, values: valueLabels, ...(chart.isBytes && { incrs: BINARY_STEPS }) },
    ],
    series: [{}, ...Object.keys(chart.lines).map((_, line) =>
      ({ ...lines[line], width: 1.5, points: { show: false, filter, size: 4, fill: lines[line].stroke } }))],
  }, [[], ...Object.keys(chart.lines).map(() => [])], parent);
  const resizes = new ResizeObserver(() => instance.setSize({ width: parent.clientWidth, height: HEIGHT }));
  resizes.observe(parent);
  signal.addEventListener('abort', () => {
    resizes.disconnect();
    instance.destroy();
  });
  return instance;
}
