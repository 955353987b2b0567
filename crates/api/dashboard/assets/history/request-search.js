// A search through the access logs of all nodes.

import { adminPath } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { inNamespace } from '../api/kube.js';
import { count, date, flags, minute, number, quote, seconds } from '../core/format.js';
import { keep, load } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { linkTo, route, set } from '../core/route.js';
import { note, table } from '../detail/frame.js';
import { field, pick } from '../parts/form.js';
import { icon, mark } from '../parts/icons.js';
import { awaited, command, failure } from '../parts/pieces.js';
import { latency, missingNodes, periodOf, PERIODS } from '../parts/traffic.js';
import { startOf, usualNamespace } from './log-search.js';

/** @import { LoggedRequest, RequestList } from '../api/traffic.js' */
/** @import { Ref } from '../api/types.js' */
/**
 * `route` is a pattern from the route statistics, `path` a prefix, and `slower` in milliseconds.
 * @typedef {{namespace: string, stack: string, site: string, route: string, path: string, status: string, slower: string,
 *   period: string}} RequestQuery
 */

const REQUESTS_MAX = 200;
const PATH_MAX = 500;
/** Each search reads the logs of all nodes. */
const REFRESH_MS = 60_000;
const STATUSES = [['', 'Any'], ['5xx', '5xx server errors'], ['4xx', '4xx client errors'], ['3xx', '3xx redirects'], ['2xx', '2xx successes']];
const LATENCIES = [['', 'Any'], ...[100, 500, 1000, 5000].map((ms) => [String(ms), `${latency(ms)} or more`])];

/** The options, and the value from the address bar if it isn't among them. @param {string[][]} options @param {string} value */
const including = (options, value) => (options.some(([option]) => option === value) ? options : [...options, [value]]);

/** @param {Ref} [stack] Otherwise the user chooses what to search. */
export function requestSearch(stack) {
  const { params } = route;
  /** @type {RequestQuery} */
  const query = {
    namespace: stack?.namespace ?? params.in ?? params.ns ?? usualNamespace(),
    stack: stack?.name ?? params.name ?? '',
    site: params.site ?? '',
    route: params.route ?? '',
    path: params.path ?? '',
    status: params.status ?? '',
    slower: params.slower ?? '',
    period: periodOf(params.period).id,
  };
  const key = `requests ${JSON.stringify(query)}`;
  const values = keep(`${key} form`, () => ({ ...query }));
  const { value, error, reload } = load(key, (signal) => search(query, signal), REFRESH_MS);
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const { namespace, path, status, slower, period } = values;
    if (JSON.stringify(values) === JSON.stringify(query)) reload();
    set({ path, status, slower, period, ...(!stack && { in: namespace, name: values.stack }) });
  };
  return html`<form class="toolbar lookup" role="search" aria-label="Requests on all nodes" @submit=${submit}>
      ${stack ? '' : html`${field('Namespace', values, 'namespace', { isRequired: true })}${field('Stack', values, 'stack', { example: 'All' })}`}
      ${field('Path starts with', values, 'path', { example: '/' })}
      ${pick('Status', values, 'status', including(STATUSES, query.status))}
      ${pick('Latency', values, 'slower', including(LATENCIES, query.slower))}
      ${pick('Time', values, 'period', PERIODS.map(({ id, name }) => [id, `Last ${name}`]))}
      <button class="primary">Search</button></form>
    <div class="body requests" tabindex="0" role="group" aria-label="Requests found">
      ${query.site || query.route ? html`<div class="buttons"><span class="quiet">Route</span>
        <button class="filter" title="Show all routes" @click=${() => set({ site: '', route: '' })}>
          <code>${query.site}${query.route}</code>${icon('close')}</button></div>` : ''}
      ${value ? html`${failure(error)}${results(query, value)}` : awaited(error)}
      ${value ? command(commandOf(query)) : ''}</div>`;
}

/** @param {RequestQuery} query @param {AbortSignal} signal @returns {Promise<RequestList>} */
function search({ site, slower, period, ...rest }, signal) {
  const params = { ...rest, host: site, minMs: slower, since: startOf(period), limit: String(REQUESTS_MAX) };
  return requestJson(adminPath('requests', params), { signal });
}

/** @param {RequestQuery} query */
function commandOf({ namespace, stack, site, route: pattern, path, status, slower, period }) {
  const options = flags({ host: site, route: pattern, path, status, 'slower-than': slower && `${slower}ms`, since: period });
  return `pontoon requests${stack && ` ${quote(stack)}`}${inNamespace(namespace)}${options}`;
}

/** @param {RequestQuery} query @param {RequestList} list */
function results(query, list) {
  const { requests, isTruncated, completeSince, isLogOff } = list;
  const remarks = html`${missingNodes(list.missingNodes)}
    ${isLogOff ? html`<p>${mark('warning', 'The access log is off, so new requests don’t appear here.')}</p>${command('pontoon settings set ingress-access-log=true')}` : ''}`;
  const retention = completeSince ? ` Requests from before ${minute(seconds(completeSince))} may have been deleted.` : '';
  if (!requests.length) return html`${remarks}${note(`No matching requests. Try a longer period or fewer filters.${retention}`)}`;

  const hasManyHosts = requests.some(({ host }) => host !== requests[0].host);
  const rows = requests.toReversed().map((request) => cells(query, request, hasManyHosts));
  const found = isTruncated ? `The newest ${number(requests.length)} matching requests` : count(requests.length, 'request');
  return html`${remarks}<p class="note" role="status">${found}.${retention}</p>
    ${table(['Time', 'Status', 'Request', 'Latency', 'Client', ''], rows)}`;
}

/** @param {RequestQuery} query @param {LoggedRequest} request @param {boolean} withHost */
function cells({ namespace, stack, period }, request, withHost) {
  const { method, host, path, status, error } = request;
  const at = seconds(request.time) ?? 0;
  // The request's time is in whole seconds, and an app may log an error just after it has responded.
  const logs = linkTo('past/logs', { in: namespace, name: stack, since: period, until: new Date(1000 * (at + 2)).toISOString() });
  return [
    html`<time class="unbroken" title=${date(at)}>${date(at).slice(period === '1h' ? 11 : 5)}</time>`,
    status >= 500 ? mark('failing', String(status)) : status,
    html`<code title=${host}>${cut(method, 20)} ${withHost ? html`<span class="quiet">${host}</span>` : ''}${cut(path, PATH_MAX)}</code>
      ${error ? html`<small class="long">${error}</small>` : ''}`,
    html`<span class="unbroken">${latency(request.latencyMs)}</span>`,
    html`<span class="mono" title="Through node ${request.node}">${request.client}</span>`,
    html`<a href=${logs} title="The app’s logs up to this request">Logs</a>`,
  ];
}
