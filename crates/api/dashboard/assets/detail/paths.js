// How the pods of a node reach those of the other nodes.

import { requestJson } from '../api/http.js';
import { count } from '../core/format.js';
import { load } from '../core/frame.js';
import { html } from '../core/html.js';
import { mark } from '../parts/icons.js';
import { nodeLink, none } from '../parts/pieces.js';
import { note, section, table } from './frame.js';

/** @import { NodePaths, PathStatus } from '../api/types.js' */

const ROUTES = { direct: 'Direct', vxlan: 'VXLAN', wireguard: 'WireGuard' };
const STATES = { up: mark('fine', 'Up'), down: mark('failing', 'Down'), unmeasured: mark('unknown', 'Not measured') };

/** @param {[string, PathStatus]} path */
const row = ([peer, { state, route, relay, roundTripMs, mtu, isNarrow }]) => [
  nodeLink(peer),
  STATES[state],
  `${ROUTES[route]}${relay ? ` via ${relay}` : ''}`,
  roundTripMs === null ? none : `${roundTripMs.toFixed(1)} ms`,
  mtu === null ? none : `${mtu}${isNarrow ? ' (narrow)' : ''}`,
];

/** Nothing in a cluster of one node. @param {string} node */
export function paths(node) {
  const url = `/ui/paths?node=${encodeURIComponent(node)}`;
  const { value } = load(url, (signal) => /** @type {Promise<NodePaths>} */ (requestJson(url, { signal })));
  if (value?.error) return section('Paths', note(`Couldn’t load network paths: ${value.error}.`));
  if (!value?.total) return '';

  const rows = Object.entries(value.paths).map(row);
  return section('Paths', html`${table(['To', 'State', 'Route', 'Round trip', 'MTU'], rows)}
    ${value.total > rows.length ? note(`Showing the least healthy of ${count(value.total, 'path')}.`) : ''}`);
}
