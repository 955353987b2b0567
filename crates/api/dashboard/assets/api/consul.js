// Consul's API, read by blocking queries.

import { asError, keep, pause, redraw } from '../core/frame.js';
import { isCatalogOnly } from '../core/route.js';
import { hasStatus, request, textOf } from './http.js';
import { access } from './session.js';

/** @import { Options } from './http.js' */
/** @import { Common, State } from './types.js' */
/**
 * @typedef {{Node: string, CheckID: string, Name: string, Status: string, Output: string,
 *   ServiceID: string, ServiceName: string, Type?: string, Notes?: string}} Check
 */

const TOKEN_NAME = 'pontoon.consul-token';

/** `lostAt` is when port 8500 last responded, if it no longer does. */
export const consul = { get token() { return sessionStorage.getItem(TOKEN_NAME) ?? ''; }, lostAt: 0 };

/** @param {string} token It lasts as long as the tab and its session. */
export const useToken = (token) => sessionStorage.setItem(TOKEN_NAME, token);

/** @param {'read' | 'readKeys' | 'writeKeys'} right */
export const consulAllows = (right) => isCatalogOnly || Boolean(access.session?.consul[right]);

/** @param {string} path Below /v1/. @param {Options} [options] */
export async function askConsul(path, options) {
  // The browser would resolve these, and the request would be about something else.
  if (/(^|\/)\.\.?(\/|\?|$)/.test(path)) throw new Error('The dashboard doesn’t support names with a “.” or “..” segment.');
  return request(`/v1/${path}`, { ...options, headers: consul.token ? { 'X-Consul-Token': consul.token } : {} });
}

/**
 * Follows a list, which is null if there is nothing at that path.
 * @template T @param {string} path Below /v1/. @returns {{value?: T | null, error?: Error}}
 */
export function watch(path) {
  return keep(`consul ${consul.token} ${path}`, (signal) => {
    /** @type {{value?: T | null, error?: Error}} */
    const watched = {};
    follow(path, watched, signal);
    return watched;
  });
}

/** @param {string} path @param {{value?: unknown, error?: Error}} watched @param {AbortSignal} stopped */
async function follow(path, watched, stopped) {
  let index = '0';
  while (!stopped.aborted) {
    // A hidden tab gives its connections back.
    const attempt = new AbortController();
    const { signal } = attempt;
    const timer = setTimeout(() => attempt.abort('silent'), 30_000);
    document.addEventListener('visibilitychange', () => attempt.abort(), { signal });
    stopped.addEventListener('abort', () => attempt.abort(), { signal });
    let pauseMs = 250;
    try {
      if (document.hidden) await pause(25_000, signal);
      else {
        const query = `${path.includes('?') ? '&' : '?'}stale&wait=20s&index=${index}`;
        const response = await askConsul(path + query, { signal, lasts: true, accept: [404] });
        const text = await textOf(response);
        index = response.headers.get('X-Consul-Index') ?? '0';
        Object.assign(watched, { value: response.ok ? JSON.parse(text) : null, error: undefined });
        consul.lostAt = 0;
        // A large list is read less often.
        pauseMs = (index === '0' ? 3000 : 250) + text.length / 200;
      }
    } catch (error) {
      if (!signal.aborted || signal.reason === 'silent') {
        watched.error = asError(error);
        if (hasStatus(error, 0)) consul.lostAt ||= Date.now() / 1000;
        [index, pauseMs] = ['0', 3000];
      }
    }
    clearTimeout(timer);
    attempt.abort();
    redraw();
    await pause(pauseMs, stopped);
  }
}

/** @param {string} status @returns {State} */
export const stateOf = (status) =>
  (status === 'passing' ? 'fine' : status === 'warning' ? 'warning' : 'failing');

/** A check as a row, which opens its service or node. @param {Check} check @returns {Common & {check: Check}} */
export const checkRow = (check) => ({
  id: `${check.Node} ${check.CheckID}`,
  kind: check.ServiceName ? 'CatalogService' : 'CatalogNode',
  namespace: '',
  name: check.ServiceName || check.Node,
  state: stateOf(check.Status),
  status: check.Status,
  cause: `${check.Name} on ${check.Node}: ${check.Output.slice(0, 300) || 'the check hasn’t passed and has no output.'}`,
  check,
});

/** The critical checks that clients have registered; the cluster's own show as apps and nodes. */
export function criticalChecks() {
  if (!consulAllows('read')) return [];
  const filter = encodeURIComponent('CheckID != "serfHealth" and CheckID not matches "^[^/]+/[^/]+/[^/]+/ready$"');
  /** @type {{value?: Check[] | null}} */
  const { value } = watch(`health/state/critical?filter=${filter}`);
  return value ?? [];
}
