// A stack's traffic with its deployments, and its worst routes.

import { may } from '../api/kube.js';
import { deploymentRef, pastDeploymentsOf } from '../api/stacks.js';
import { OTHER_PATHS, reportOf } from '../api/traffic.js';
import { count, now, number, rounded, seconds } from '../core/format.js';
import { keep, redraw } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { linkWith, route, set } from '../core/route.js';
import { note, section, table } from '../detail/frame.js';
import { figure } from '../parts/chart.js';
import { commitLabel, commitOf } from '../parts/commit.js';
import { mark } from '../parts/icons.js';
import { ago, awaited, failure, toggle } from '../parts/pieces.js';
import { errorRate, latency, missingNodes, periodOf, PERIODS, searchFor } from '../parts/traffic.js';

/** @import { Report, Route, Series } from '../api/traffic.js' */
/** @import { Commit, History, Lists } from '../api/types.js' */
/** @import { Chart } from '../parts/chart.js' */
/** @typedef {{at: number, number: number, commit?: Commit, hasFailed: boolean, rollbackTo?: number}} Deploy */

/** @type {Chart[]} */
const CHARTS = [
  { title: 'Requests', lines: { perMinute: 'all', errors: '5xx' }, format: (value) => `${rounded(value)}/min`, least: 1, hasErrors: true },
  { title: 'Latency', lines: { p95: 'p95', p50: 'median' }, format: latency, least: 10 },
];
/** Of failing routes, and of slow ones, until the user asks for all. */
const WORST_MAX = 5;
const DEPLOYS_LISTED = 3;
/** A step that has only just begun would turn a few requests into a spike. */
const STEP_SECONDS_MIN = 20;

/** @param {Lists['stacks']} row */
export function stackTraffic(row) {
  const period = periodOf(route.params.period);
  const { value: report, error } = reportOf(row, period.seconds);
  const deploys = deploysOf(row).filter(({ at }) => at >= now() - period.seconds);
  const periods = html`<div class="segments" role="group" aria-label="Period">${PERIODS.map(({ id, name }) =>
    toggle(html`<span class="capital">${name}</span>`, id === period.id, () => set({ period: id })))}</div>`;
  if (!report) return section('Traffic', awaited(error), periods);

  const warnings = html`${failure(error)}${missingNodes(report.missingNodes)}`;
  if (!report.totals.requests) {
    return section('Traffic', html`${warnings}${note(`No requests in the last ${period.name}. Visit your site, and they appear here within seconds.`)}`, periods);
  }
  return html`${section('Traffic', html`${warnings}${totals(report)}${charts(report, period.name, deploys)}${deployList(deploys)}`, periods)}
    ${routes(report)}`;
}

/** The newest first. @param {Lists['stacks']} row @returns {Deploy[]} */
function deploysOf(row) {
  if (!may('list', deploymentRef(row.namespace))) return [];
  return (pastDeploymentsOf(row).value ?? []).map(({ metadata, spec, status }) => ({
    at: seconds(metadata.creationTimestamp) ?? 0,
    number: spec.number,
    commit: commitOf(spec.version),
    hasFailed: ['Failed', 'RollingBack', 'RolledBack'].includes(status?.phase ?? ''),
    rollbackTo: spec.rollbackTo,
  }));
}

/** @param {Report} report */
const totals = ({ totals: all }) => html`<dl class="totals">
  ${[['Requests', number(all.requests)], ['Errors (5xx)', errorRate(all)], ['Median latency', latency(all.p50Ms)], ['p95 latency', latency(all.p95Ms)]]
    .map(([name, value]) => html`<div><dt class="label">${name}</dt><dd class="figure">${value}</dd></div>`)}</dl>`;

/** @param {Report} report @param {string} period @param {Deploy[]} deploys */
function charts(report, period, deploys) {
  // A chart is drawn again whenever it gets another object.
  const last = keep('traffic history', () => /** @type {{report?: Report, history?: History}} */ ({}));
  const history = last.report === report && last.history ? last.history : historyOf(report.series);
  Object.assign(last, { report, history });
  const markers = deploys.map(({ at, number, commit, hasFailed }) =>
    ({ at, label: `#${number}`, title: `Deployment ${number}${commit ? `: ${commit.message}` : ''}`, hasFailed }));
  return html`<div class="charts">${CHARTS.map((chart) => figure('traffic', chart, history, { period, markers }))}</div>`;
}

/** Each point is at the end of its step, so that what a deploy has caused shows after its marker. @param {Series} series @returns {History} */
function historyOf({ start, stepSeconds: step, points }) {
  const first = seconds(start) ?? 0;
  const minutesOf = (/** @type {number} */ at) => Math.min(step, Math.max(STEP_SECONDS_MIN, now() - first - at * step)) / 60;
  return {
    start: first + step,
    step,
    series: {
      perMinute: points.map((point, at) => point.requests / minutesOf(at)),
      errors: points.map((point, at) => point.serverErrors / minutesOf(at)),
      p95: points.map((point) => point.p95Ms),
      p50: points.map((point) => point.p50Ms),
    },
  };
}

/** What the markers stand for. @param {Deploy[]} deploys */
function deployList(deploys) {
  if (!deploys.length) return '';
  const earlier = deploys.length - DEPLOYS_LISTED;
  return html`<ul class="deploys" aria-label="Deployments in this period">
    ${deploys.slice(0, DEPLOYS_LISTED).map(({ at, number, commit, hasFailed, rollbackTo }) => html`<li>
      <a href=${linkWith({ tab: 'deployments', number: String(number) })} aria-label="Deployment ${number}">#${number}</a>
      ${hasFailed ? mark('failing', 'Failed') : ''}${rollbackTo ? html`<span class="tag">rollback to #${rollbackTo}</span>` : ''}
      ${commit ? commitLabel(commit) : 'Deployed'}<small>${ago(at, ' ago')}</small></li>`)}
    ${earlier > 0 ? html`<li><a href=${linkWith({ tab: 'deployments' })}>${count(earlier, 'earlier deployment')}</a></li>` : ''}</ul>`;
}

/** @param {Report} report */
function routes({ routes: all, omittedRoutes }) {
  const state = keep('routes', () => ({ showsAll: false }));
  // Many failing routes must not push out the slow ones.
  const worst = [
    ...all.filter((its) => its.isFailing).slice(0, WORST_MAX),
    ...all.filter((its) => its.isSlow && !its.isFailing).slice(0, WORST_MAX),
  ];
  const shown = state.showsAll ? all : worst.length ? worst : all.slice(0, WORST_MAX);
  const hasManyHosts = all.some(({ host }) => host !== all[0].host);
  const showAll = toggle(`Show all ${number(all.length)}`, state.showsAll, (isOn) => {
    state.showsAll = isOn;
    redraw();
  });
  return section(state.showsAll ? 'Routes' : worst.length ? 'Worst routes' : 'Busiest routes', html`
    ${worst.length ? '' : note('No route is failing or slow.')}
    <div class="routes">${table(['Route', 'Status', 'Requests', 'Errors', 'Median', 'p95'], shown.map((its) => routeCells(its, hasManyHosts)))}</div>
    ${state.showsAll && omittedRoutes ? note(`${count(omittedRoutes, 'quieter route')} not shown.`) : ''}`,
  state.showsAll || shown.length < all.length ? showAll : undefined);
}

/** @param {Route} its @param {boolean} withHost */
function routeCells(its, withHost) {
  const link = (/** @type {'failing' | 'slow' | undefined} */ only) => linkWith({ tab: 'requests', ...searchFor(its, only) });
  const path = its.path === OTHER_PATHS ? ' Other paths' : html`<code>${cut(its.path, 300)}</code>`;
  return [
    html`<a href=${link(its.isFailing ? 'failing' : its.isSlow ? 'slow' : undefined)}>${withHost ? html`<code class="quiet">${its.host}</code>` : ''}${path}</a>`,
    html`${its.isFailing ? mark('failing', 'Failing') : ''} ${its.isSlow ? mark('warning', 'Slow') : ''}${its.isFailing || its.isSlow ? '' : mark('fine', 'OK')}`,
    number(its.requests),
    its.serverErrors ? html`<a href=${link('failing')} title="Show the failed requests">${errorRate(its)}</a>` : errorRate(its),
    latency(its.p50Ms),
    its.isSlow ? html`<a href=${link('slow')} title="Show the slow requests">${latency(its.p95Ms)}</a>` : latency(its.p95Ms),
  ];
}
