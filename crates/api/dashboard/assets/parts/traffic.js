// What the views of traffic share: its numbers, periods, and links to a route's requests.

import { OTHER_PATHS, SLOW_MS } from '../api/traffic.js';
import { number, rounded } from '../core/format.js';
import { html } from '../core/html.js';
import { mark } from './icons.js';

/** @import { MissingNode, Route, Totals } from '../api/traffic.js' */

/** `id` is for the address bar and commands. */
export const PERIODS = [
  { id: '1h', seconds: 3600, name: 'hour' },
  { id: '24h', seconds: 86_400, name: 'day' },
  { id: '7d', seconds: 604_800, name: 'week' },
];
const NODES_MAX = 3;

/** @param {string | undefined} id */
export const periodOf = (id) => PERIODS.find((period) => period.id === id) ?? PERIODS[0];

/** @param {number | null} ms */
export function latency(ms) {
  if (ms === null) return '–';
  return ms < 1000 ? `${ms < 1 ? rounded(+ms.toFixed(1)) : Math.round(ms)} ms` : `${number(+(ms / 1000).toFixed(1))} s`;
}

/** The share of 5xx responses. A single error never rounds to 0%. @param {Totals} totals */
export function errorRate({ requests, serverErrors }) {
  const share = requests && (100 * serverErrors) / requests;
  return share && share < 0.1 ? '<0.1%' : `${+share.toFixed(share < 10 ? 1 : 0)}%`;
}

/**
 * The parameters of a request search that finds a route's failed or slow requests, or all of them.
 * @param {Route} route @param {'failing' | 'slow'} [only]
 */
export const searchFor = ({ host, path }, only) => ({
  site: host,
  route: path === OTHER_PATHS ? '' : path,
  status: only === 'failing' ? '5xx' : '',
  slower: only === 'slow' ? String(SLOW_MS) : '',
});

/** @param {MissingNode[]} nodes */
export function missingNodes(nodes) {
  if (!nodes.length) return '';
  const more = nodes.length > NODES_MAX ? ` and ${number(nodes.length - NODES_MAX)} more` : '';
  const names = nodes.slice(0, NODES_MAX).map(({ node }) => node).join(', ');
  return html`<p class="long">${mark('warning', `Requests to ${nodes.length > 1 ? 'nodes' : 'node'} ${names}${more} are missing: ${nodes[0].error}`)}</p>`;
}
