// Request rates, errors and latency per route, and the search through the access logs.
// Hosts, paths and methods come from the internet.

import { adminPath, polled } from './admin.js';
import { may } from './kube.js';

/** @import { Loaded } from '../core/frame.js' */
/** @typedef {{requests: number, serverErrors: number, p50Ms: number | null, p95Ms: number | null}} Totals */
/** Each point has the counts of one step, and the last step is in progress. @typedef {{start: string, stepSeconds: number, points: Totals[]}} Series */
/** `path` is a pattern such as `/orders/:id`. @typedef {Totals & {host: string, path: string, isFailing: boolean, isSlow: boolean}} Route */
/** @typedef {{node: string, error: string}} MissingNode */
/** @typedef {{totals: Totals, series: Series, routes: Route[], omittedRoutes: number, missingNodes: MissingNode[]}} Report */
/**
 * The traffic of a stack, or of an Ingress outside any stack.
 * @typedef {{namespace: string, stack: string | null, ingress: string | null, totals: Totals, series: Series,
 *   failingRoute: Route | null, slowestRoute: Route | null}} AppTraffic
 */
/**
 * @typedef {{time: string, node: string, client: string, method: string, host: string, path: string, status: number,
 *   latencyMs: number, error: string | null}} LoggedRequest
 */
/**
 * @typedef {{requests: LoggedRequest[], isTruncated: boolean, completeSince: string | null, isLogOff: boolean,
 *   missingNodes: MissingNode[]}} RequestList
 */

/** The row for requests without a route of their own, such as most 404s. */
export const OTHER_PATHS = '(other)';
/** A route is slow from this 95th percentile on. */
export const SLOW_MS = 1000;
const POLL_MS = 10_000;

/** Call it only while drawing. @param {string} namespace */
export const mayReadTraffic = (namespace) => may('get', { kind: 'Pod', namespace, name: '' }, 'log');

/**
 * The last hour of each app that had requests, as far as the user may see.
 * @param {string | undefined} namespace @returns {Loaded<{apps: AppTraffic[], missingNodes: MissingNode[]}>}
 */
export const summaryOf = (namespace) => polled(adminPath('traffic/summary', { namespace }), POLL_MS);

/** @param {{namespace: string, name: string}} stack @param {number} seconds @returns {Loaded<Report>} */
export const reportOf = ({ namespace, name }, seconds) =>
  polled(adminPath('traffic', { namespace, stack: name, period: String(seconds) }), seconds > 3600 ? 6 * POLL_MS : POLL_MS);
