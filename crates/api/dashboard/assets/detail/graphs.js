// Graphs of the last hour.

import { requestJson } from '../api/http.js';
import { bytes, coreShare, count, number, percent, rounded } from '../core/format.js';
import { load, loading } from '../core/frame.js';
import { html } from '../core/html.js';
import { route, set } from '../core/route.js';
import { figure } from '../parts/chart.js';
import { awaited, choice, failure } from '../parts/pieces.js';
import { chosenContainer, containerChoice, podChoice, PODS_MAX, podsOf } from './pods.js';

/** @import { History, Ref } from '../api/types.js' */
/** @import { Chart } from '../parts/chart.js' */

const rate = (/** @type {number} */ value) => `${bytes(value)}/s`;

/** @type {Chart[]} */
const CHARTS = [
  { title: 'CPU', lines: { cpu: 'of one core' }, format: coreShare, least: 0.01 },
  { title: 'Memory', lines: { memory: 'used' }, format: bytes, isBytes: true },
  { title: 'Network', lines: { received: 'received', sent: 'sent' }, format: rate, isBytes: true },
  { title: 'Disk', lines: { read: 'read', written: 'written' }, format: rate, isBytes: true },
  { title: 'CPU throttling', lines: { throttled: 'throttled' }, format: (value) => percent(value, 1) },
  { title: 'Requests', lines: { requests: 'all', errors: 'errors' }, format: (value) => `${rounded(value)}/s` },
  { title: 'Latency', lines: { p50: 'median', p99: '99th percentile' }, format: (value) => `${rounded(1000 * value)} ms` },
];

/** The sum of an app's pods, unless one is chosen. @param {Ref} of An app or a pod. */
export function podGraphs(of) {
  const { rows, total, asked } = podsOf(of);
  const pods = rows.filter((pod) => pod.node).sort((a, b) => (a.name < b.name ? -1 : 1));
  if (!pods.length) return asked ? html`<p class="note">No pod has started.</p>` : loading;
  const pod = pods.find(({ name }) => name === route.params.pod);
  const { containers } = pod ?? pods[0];
  const container = chosenContainer(containers) ?? '';
  const all = total > PODS_MAX ? `Sum of ${PODS_MAX} of ${number(total)} pods` : `Sum of ${count(pods.length, 'pod')}`;
  return html`<div class="buttons">${podChoice(pods, pod?.name ?? '', all)}${containerChoice(containers, container, 'All containers')}</div>
    ${charts((pod ? [pod] : pods).map(({ namespace, name }) => ({ namespace, pod: name, ...(container && { container }) })))}`;
}

/** @param {Record<string, string>[]} subjects The parameters of a history; several only for hosts. */
export function graphs(subjects) {
  const subject = subjects.find(({ host }) => host === route.params.host) ?? subjects[0];
  return html`${subjects.length > 1
    ? html`<div class="buttons">${choice('Host', subject.host, subjects.map(({ host }) => [host]), (host) => set({ host }))}</div>` : ''}
    ${charts([subject])}`;
}

/** @param {Record<string, string>[]} subjects Their histories are added up. */
function charts(subjects) {
  const paths = subjects.map((subject) => `/ui/history?${new URLSearchParams(subject)}`);
  const { value, error } = load(paths.join(), async (signal) => {
    const results = await Promise.allSettled(paths.map((path) => /** @type {Promise<History>} */ (requestJson(path, { signal }))));
    const histories = results.flatMap((result) => (result.status === 'fulfilled' ? result.value : []));
    if (!histories.length) throw /** @type {PromiseRejectedResult} */ (results[0]).reason;
    return { history: sum(histories), missing: paths.length - histories.length };
  }, Math.max(10_000, 500 * paths.length));
  if (!value) return awaited(error);
  const has = (/** @type {string} */ name) => value.history.series[name]?.some((point) => point !== null);
  const shown = CHARTS.filter((chart) => Object.keys(chart.lines).some(has));
  return html`${failure(error)}
    ${value.missing ? html`<p class="note">The total excludes ${count(value.missing, 'pod')}, whose history cannot be read.</p>` : ''}
    ${shown.length ? '' : html`<p class="note">No metrics yet. The first data points appear in about 30 seconds.</p>`}
    <div class="charts">${shown.map((chart) => figure(paths.join(), chart, value.history))}</div>`;
}

/** Of throttling, which is a share, it has the highest. @param {History[]} all @returns {History} */
function sum(all) {
  const histories = all.filter(({ series }) => Object.values(series).some((points) => points.length));
  if (histories.length < 2) return histories[0] ?? all[0];
  const [start, { step }] = [Math.min(...histories.map((its) => its.start)), histories[0]];
  const placed = histories.flatMap((history) => Object.entries(history.series).map(([name, points]) =>
    ({ name, points: points.slice(0, points.findLastIndex((point) => point !== null) + 1), offset: Math.round((history.start - start) / step) })));
  const length = Math.max(...placed.map(({ points, offset }) => offset + points.length));
  /** @type {History['series']} */
  const series = {};
  for (const { name, points, offset } of placed) {
    const sums = (series[name] ??= Array(length).fill(null));
    // Nodes measure at different moments. Without its last point, a late one would make the sum drop.
    const isLate = length - offset - points.length === 1;
    (isLate ? [...points, points.at(-1) ?? null] : points).forEach((point, at) => {
      const before = sums[offset + at] ?? 0;
      if (point !== null) sums[offset + at] = name === 'throttled' ? Math.max(before, point) : before + point;
    });
  }
  return { start, step, series };
}
