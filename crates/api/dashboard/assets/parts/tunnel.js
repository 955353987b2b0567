// How the manager that serves the dashboard reaches the other nodes, if their traffic is encrypted.

import { requestJson } from '../api/http.js';
import { duration, rounded } from '../core/format.js';
import { load } from '../core/frame.js';
import { html } from '../core/html.js';
import { mark } from './icons.js';

/** @typedef {{relay: string | null, roundTripMs: number | null, lastHandshakeSeconds: number | null}} TunnelLink */
/** @typedef {{from: string, links: Record<string, TunnelLink>}} Tunnel */

const PATH = '/ui/tunnel';
const INTERVAL_MS = 5000;

/** Nothing while the tunnel is off. */
export const tunnel = () =>
  load(PATH, (signal) => /** @type {Promise<Tunnel | null>} */ (requestJson(PATH, { signal })), INTERVAL_MS).value;

/** @param {Tunnel | null | undefined} all @param {string} node */
export const linkTo = (all, node) => (all && Object.hasOwn(all.links, node) ? all.links[node] : undefined);

/** @param {TunnelLink} link */
export function way({ relay, roundTripMs }) {
  if (roundTripMs === null) return mark('warning', 'no response');
  return html`${relay ? `relayed by ${relay}` : 'direct'}, ${rounded(roundTripMs)} ms`;
}

/** @param {TunnelLink} link */
export const handshake = ({ lastHandshakeSeconds }) =>
  (lastHandshakeSeconds === null ? 'never' : `${duration(lastHandshakeSeconds)} ago`);

/** A line for a node's card. @param {string} node */
export function tunnelLine(node) {
  const all = tunnel();
  const link = linkTo(all, node);
  if (all && link) return html`<small>Tunnel from ${all.from}: ${way(link)} · handshake ${handshake(link)}</small>`;
  return all?.from === node ? html`<small>Tunnel: measured from this node</small>` : '';
}
