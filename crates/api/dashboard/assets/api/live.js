// The one stream of a tab. It carries the rows that the views have asked for in the last frame.

import { clock } from '../core/format.js';
import { afterDraw, asError, keep, pause, redraw } from '../core/frame.js';
import { hasStatus, linesOf, request } from './http.js';
import { renew } from './session.js';

/** @import { Cluster, Line, Lists, Query, Result, Row, State } from './types.js' */
/**
 * A window of a list.
 * @template R
 * @typedef {object} Rows
 * @property {R[]} rows
 * @property {number} offset
 * @property {number} total
 * @property {Partial<Record<State, number>>} counts
 * @property {string} [asked] The query that they answer; absent until there is an answer.
 * @property {string} [error]
 */
/** @typedef {{query: Query, result: Rows<Row>}} Slot */

const SILENCE_MS = 3500;
const LINE_MAX = 16 << 20;
const PAUSE_MAX_MS = 5000;
/** Typing and scrolling ask for other rows more often than a new stream is worth. */
const REOPEN_MS = 80;

/** @type {{cluster?: Cluster, at: number, isCutOff: boolean, refusal: string}} */
export const link = { at: 0, isCutOff: false, refusal: '' };
/** When the status of a row last changed, by the browser's clock. @type {WeakMap<object, number>} */
export const changedAt = new WeakMap();

/** @type {Map<string, Slot>} */
const slots = new Map();
/** @type {{body: string, stop: AbortController} | undefined} */
let stream;
let heardAt = performance.now();
let openedAt = -Infinity;

export const canWrite = () => !link.isCutOff && !link.cluster?.noQuorum;

/**
 * The former rows stay until those of another filter, order or window have arrived.
 * @template {keyof Lists} L @param {string} name Unique in a frame. @param {L} list
 * @param {Omit<Query, 'list'>} [query] @returns {Rows<Lists[L]>}
 */
export function rowsOf(name, list, query = {}) {
  const of = query.of && { kind: query.of.kind, namespace: query.of.namespace, name: query.of.name };
  const slot = keep(`rows ${name} ${list} ${JSON.stringify(of)}`, (signal) => {
    /** @type {Slot} */
    const created = { query: { list }, result: { rows: [], offset: 0, total: 0, counts: {} } };
    slots.set(name, created);
    signal.addEventListener('abort', () => slots.get(name) === created && slots.delete(name));
    return created;
  });
  slot.query = { list, ...query, of };
  return /** @type {Rows<Lists[L]>} */ (slot.result);
}

/** Keeps the stream open for as long as each frame calls it. */
export function stayLive() {
  keep('live', (signal) => {
    heardAt = performance.now();
    const timer = setInterval(checkSilence, 500);
    // A hidden tab costs the manager nothing.
    document.addEventListener('visibilitychange', () => {
      heardAt = performance.now();
      if (document.hidden) disconnect();
      redraw();
    }, { signal });
    signal.addEventListener('abort', () => {
      clearInterval(timer);
      disconnect();
    });
  });
  afterDraw(connect);
}

function checkSilence() {
  if (document.hidden || performance.now() - heardAt < SILENCE_MS) return;
  link.isCutOff = true;
  redraw();
}

function disconnect() {
  stream?.stop.abort();
  stream = undefined;
}

function connect() {
  const asked = new Map([...slots].map(([name, slot]) => [name, { slot, query: slot.query }]));
  const queries = Object.fromEntries([...asked].map(([name, { query }]) => [name, query]));
  const body = JSON.stringify({ queries });
  if (stream?.body === body || document.hidden) return;
  if (performance.now() - openedAt < REOPEN_MS) return redraw();
  openedAt = performance.now();
  disconnect();
  stream = { body, stop: new AbortController() };
  follow(body, stream.stop.signal, (name, result) => {
    const { slot, query } = asked.get(name) ?? {};
    if (slot && query) slot.result = merged(slot.result, result, query);
  });
}

/** @param {string} body @param {AbortSignal} stopped @param {(name: string, result: Result) => void} take */
async function follow(body, stopped, take) {
  for (let pauseMs = 250; !stopped.aborted; pauseMs = Math.min(2 * pauseMs, PAUSE_MAX_MS)) {
    // A connection to a machine without power does not end by itself.
    const attempt = new AbortController();
    const end = () => attempt.abort();
    let watchdog = setTimeout(end, 3 * SILENCE_MS);
    stopped.addEventListener('abort', end);
    try {
      const headers = { 'Content-Type': 'application/json' };
      const options = { method: 'POST', body, headers, signal: attempt.signal, lasts: true };
      for await (const lines of linesOf(await request('/ui/live', options), LINE_MAX)) {
        if (stopped.aborted) break;
        clearTimeout(watchdog);
        watchdog = setTimeout(end, 3 * SILENCE_MS);
        pauseMs = 250;
        for (const line of lines) hear(JSON.parse(line), take);
      }
    } catch (error) {
      if (hasStatus(error, 401)) await renew();
      link.refusal = asError(error).name === 'Error' && !hasStatus(error, 0) ? asError(error).message : '';
    }
    clearTimeout(watchdog);
    stopped.removeEventListener('abort', end);
    end();
    await pause(pauseMs, stopped);
  }
}

/** @param {Line} line @param {(name: string, result: Result) => void} take */
function hear(line, take) {
  heardAt = performance.now();
  const offset = line.at - Date.now() / 1000;
  if (Math.abs(offset - clock.offset) > 2) clock.offset = offset;
  const managers = (/** @type {Cluster | undefined} */ cluster) => cluster?.managers.map((m) => m.name).join();
  if (link.cluster && line.cluster && managers(link.cluster) !== managers(line.cluster)) renew();
  Object.assign(link, { at: line.at, isCutOff: false, refusal: '', cluster: line.cluster ?? link.cluster });
  for (const [name, result] of Object.entries(line.results ?? {})) take(name, result);
  redraw();
}

/** @param {Rows<Row>} before @param {Result} result @param {Query} query @returns {Rows<Row>} */
function merged(before, { ids, rows, total, counts, error }, query) {
  const byId = new Map(before.rows.map((row) => [row.id, row]));
  for (const row of rows ?? []) {
    const former = byId.get(row.id);
    if (former && former.status !== row.status) changedAt.set(row, performance.now());
    byId.set(row.id, row);
  }
  const window = (ids ?? before.rows.map((row) => row.id)).flatMap((id) => byId.get(id) ?? []);
  const asked = JSON.stringify(query);
  return { rows: error ? [] : window, offset: query.offset ?? 0, total, counts: counts ?? {}, error, asked };
}
