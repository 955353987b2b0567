// The apps on the start page: stacks and other workloads, with their last deploy and their traffic.

import { hasStatus } from '../api/http.js';
import { stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { mayReadTraffic, summaryOf } from '../api/traffic.js';
import { count, number, shortImage } from '../core/format.js';
import { html, repeat } from '../core/html.js';
import { linkOpen, linkTo, refText, route } from '../core/route.js';
import { commitLabel } from '../parts/commit.js';
import { icon, shape } from '../parts/icons.js';
import { ago, fullName, kindWord, statusOf, urlLink } from '../parts/pieces.js';
import { sparkline } from '../parts/sparkline.js';
import { errorRate, latency, missingNodes, searchFor } from '../parts/traffic.js';

/** @import { View } from '../core/html.js' */
/** @import { AppTraffic, Route } from '../api/traffic.js' */
/** @import { Lists, Ref, State } from '../api/types.js' */
/**
 * Without `row`, only its traffic is known.
 * @typedef {{ref: Ref, row?: Lists['stacks'] | Lists['apps'], traffic?: AppTraffic}} App
 */

/** How many stacks, and how many other workloads, the shown apps are chosen from. The least healthy come first. */
const WINDOW = 200;
const SHOWN_MAX = 12;
/** By urgency. @type {State[]} */
const URGENT_STATES = ['failing', 'warning'];

/** @param {AppTraffic | undefined} traffic */
const slowRoute = (traffic) => (traffic?.slowestRoute?.isSlow ? traffic.slowestRoute : undefined);

/** Lower is more urgent. @param {{state?: State, traffic?: AppTraffic}} app */
function urgency({ state, traffic }) {
  const reasons = [state === 'failing' || traffic?.failingRoute, state === 'warning' || slowRoute(traffic), state === 'pending', true];
  return reasons.findIndex(Boolean);
}

/** Reads the apps, those in trouble first. Call it only while drawing. */
export function readApps() {
  const query = { namespace: route.params.ns, topLevel: true, limit: WINDOW };
  // A user who may not list one of these gets no rows of it.
  const stacks = rowsOf('startStacks', 'stacks', query);
  const workloads = rowsOf('startApps', 'apps', query);
  const summary = summaryOf(query.namespace);
  const sites = summary.value?.apps ?? [];
  const hosts = sites.some((site) => site.ingress) ? rowsOf('startHosts', 'hosts', { namespace: query.namespace }).rows : [];
  const trafficOf = trafficFinder(sites, hosts);

  /** @type {App[]} */
  const apps = [...stacks.rows, ...workloads.rows].map((row) => ({ ref: row, row, traffic: trafficOf(row) }));
  const matched = new Set(apps.map((app) => app.traffic));
  const isRead = Boolean(stacks.asked && workloads.asked);
  // Such as a preview, or a stack beyond the window.
  const unmatched = sites.filter((site) => isRead && !matched.has(site) && (site.failingRoute || slowRoute(site)));
  apps.push(...unmatched.map((traffic) => ({ ref: refOf(traffic), traffic })));

  const ranked = apps.map((app) => ({ app, rank: urgency({ state: app.row?.state, traffic: app.traffic }) }));
  return {
    apps: ranked.sort((a, b) => a.rank - b.rank || +!a.app.traffic - +!b.app.traffic).map(({ app }) => app),
    stacks: stacks.total,
    workloads: workloads.total,
    isEmpty: isRead && !apps.length && !workloads.error,
    summary,
  };
}

/** @param {AppTraffic} traffic @returns {Ref} */
const refOf = ({ namespace, stack, ingress }) =>
  (stack ? stackRef({ namespace, name: stack }) : { kind: 'Ingress', namespace, name: ingress ?? '' });

/**
 * A workload gets the traffic of its stack or Ingress. If it has several Ingresses, that is the most urgent one.
 * @param {AppTraffic[]} sites @param {Lists['hosts'][]} hosts
 * @returns {(row: Lists['stacks'] | Lists['apps']) => AppTraffic | undefined}
 */
function trafficFinder(sites, hosts) {
  const byRef = new Map(sites.map((site) => [refText(refOf(site)), site]));
  for (const host of hosts) {
    const traffic = byRef.get(refText(host));
    for (const app of traffic ? host.apps.map(refText) : []) {
      if (traffic && (!byRef.has(app) || urgency({ traffic }) < urgency({ traffic: byRef.get(app) }))) byRef.set(app, traffic);
    }
  }
  return (row) => {
    const stack = 'hosts' in row && row.hosts.length ? row.swarm?.stack : undefined;
    return byRef.get(refText(row)) ?? (stack ? byRef.get(refText(stackRef({ namespace: row.namespace, name: stack }))) : undefined);
  };
}

/** @param {ReturnType<typeof readApps>} list */
export function appList({ apps, stacks, workloads, summary }) {
  const { value, error } = summary;
  const isCut = apps.length > SHOWN_MAX;
  return html`<ul class="app-list">${repeat(apps.slice(0, SHOWN_MAX), ({ ref }) => refText(ref), (app) => entry(app, Boolean(value)))}</ul>
    ${missingNodes(value?.missingNodes ?? [])}
    ${error && !hasStatus(error, 403) ? html`<p class="note">Traffic isn’t available: ${error.message}</p>` : ''}
    ${isCut ? html`<p class="note">Showing ${SHOWN_MAX} of ${number(Math.max(apps.length, stacks + workloads))} apps, least healthy first.
      ${stacks ? html`<a href=${linkTo('apps/stacks')}>All stacks</a> · ` : ''}<a href=${linkTo('apps')}>All workloads</a></p>` : ''}`;
}

/** @param {App} app @param {boolean} hasSummary */
function entry(app, hasSummary) {
  const { ref, row, traffic } = app;
  const urls = !row ? [] : 'urls' in row ? row.urls : row.hosts.map((host) => `http://${host}`);
  const slow = slowRoute(traffic);
  const isIdle = !traffic && hasSummary && urls.some((url) => url.startsWith('http')) && mayReadTraffic(ref.namespace);
  return html`<li>
    <div class="identity">
      <p>${shape(URGENT_STATES[urgency({ state: row?.state, traffic })] ?? row?.state ?? 'unknown')}<a class="name" href=${row ? linkOpen(ref) : requestsLink(app, {})}>${fullName(ref)}</a>
        ${row && html`<span class="status ${row.state}" title=${row.cause}>${statusOf(row)}</span>`}</p>
      <p class="quiet">${urls.length ? urlLink(urls[0], urls[0].replace(/^https?:\/\//, '')) : kindWord(ref)}
        ${urls.length > 1 ? html`<span title=${urls.join('\n')}>+${urls.length - 1}</span>` : ''}</p>
    </div>
    <div class="release">${row && release(row)}</div>
    <div class="activity">${traffic ? activity(traffic) : isIdle ? html`<small>No requests in the last hour</small>` : ''}</div>
    ${traffic?.failingRoute || slow ? html`<div class="troubles">
      ${traffic?.failingRoute ? routeLink(app, traffic.failingRoute, 'failing') : ''}${slow && routeLink(app, slow, 'slow')}</div>` : ''}
  </li>`;
}

/** @param {Lists['stacks'] | Lists['apps']} row @returns {View} */
function release(row) {
  if ('images' in row) {
    return html`<p>${row.commit ? commitLabel(row.commit) : html`<span class="mono">${row.images.map(shortImage).join(', ')}</span>`}</p>
      <small>Created ${ago(row.created, ' ago')}</small>`;
  }
  if (!row.release) return row.latest ? '' : html`<small>Not deployed yet</small>`;
  const { number, at, user, commit } = row.release;
  return html`<p>${commit ? commitLabel(commit) : `Deployment ${number}`}</p>
    <small>Deployed ${ago(at, ' ago')}${user && ` by ${user}`}</small>`;
}

/** @param {AppTraffic} traffic */
function activity({ totals, series: { points }, failingRoute }) {
  return html`${sparkline(points.map((point) => point.requests), points.map((point) => point.serverErrors))}
    <p title="In the last hour">${count(totals.requests, 'request')}
      <small class=${failingRoute ? 'status failing' : ''}>${errorRate(totals)} errors</small></p>`;
}

/** @param {App} app @param {Record<string, string>} search */
function requestsLink({ ref, row, traffic }, search) {
  if (row?.kind === 'Stack') return linkOpen(ref, { tab: 'requests', ...search });
  return linkTo('past/requests', { in: ref.namespace, name: traffic?.stack ?? '', ...search });
}

/** @param {App} app @param {Route} its @param {'failing' | 'slow'} trouble */
function routeLink(app, its, trouble) {
  const state = trouble === 'failing' ? 'failing' : 'warning';
  const words = trouble === 'failing' ? `is failing: ${errorRate(its)} errors` : `is slow: ${latency(its.p95Ms)} (p95)`;
  return html`<a class="trouble ${state}" href=${requestsLink(app, searchFor(its, trouble))} title="${its.host} ${its.path}">
    ${icon(state)}<code>${its.path}</code> <span>${words}</span></a>`;
}
