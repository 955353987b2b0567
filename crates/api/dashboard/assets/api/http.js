// Requests to the manager that served the dashboard, with the session's key.

export const KEY_NAME = 'pontoon.key';
const TIMEOUT_MS = 30_000;
/** No response takes more of the browser's memory. */
const BODY_BYTES_MAX = 32 << 20;
const NO_ANSWER = 'The manager isn’t responding.';
/** A write that is cut off may still take effect. */
const UNKNOWN_OUTCOME = 'Your change may or may not have been saved. Try again when the manager is back.';

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {unknown} [json]
 * @property {string} [body]
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {boolean} [lasts] Whether it may take any time.
 * @property {boolean} [isRead] Whether it changes nothing, despite its method. Requests below /ui never do.
 * @property {number[]} [accept] Statuses that are no error.
 */

export class Refusal extends Error {
  /**
   * @param {number} status @param {string} message @param {string} [reason] Distinguishes refusals with the same status.
   * @param {{reason?: string}[]} [causes] From the details of a Kubernetes `Status`.
   */
  constructor(status, message, reason, causes = []) {
    super(message);
    this.status = status;
    this.reason = reason;
    this.causes = causes;
  }
}

/** @param {unknown} error @param {number} status */
export const hasStatus = (error, status) => error instanceof Refusal && error.status === status;

export const sessionKey = () => localStorage.getItem(KEY_NAME) ?? '';

/** @param {string} key Empty to forget it. */
export function storeKey(key) {
  if (key) localStorage.setItem(KEY_NAME, key);
  else localStorage.removeItem(KEY_NAME);
}

/** Without HTTP/2 a browser has six connections for all its tabs. */
export const isMultiplexed = performance.getEntriesByType('navigation')
  .some((entry) => /^h[23]/.test(/** @type {PerformanceResourceTiming} */ (entry).nextHopProtocol));

/** @param {string} path @param {Options} [options] */
export async function request(path, options = {}) {
  const { method, json, lasts, accept } = options;
  const headers = {
    ...(sessionKey() && { 'X-Pontoon-Key': sessionKey() }),
    ...(json !== undefined && { 'Content-Type': 'application/json' }),
    ...options.headers,
  };
  const body = json === undefined ? options.body : JSON.stringify(json);
  const limits = [options.signal ?? [], lasts ? [] : AbortSignal.timeout(TIMEOUT_MS)].flat();
  const signal = limits.length > 1 ? AbortSignal.any(limits) : limits[0];
  const isWrite = method && method !== 'GET' && !options.isRead && !path.startsWith('/ui/');
  // A redirect would lead a write to another key.
  const response = await fetch(path, { method, headers, body, signal, redirect: 'error', cache: 'no-store' })
    .catch(() => Promise.reject(new Refusal(0, isWrite ? `${NO_ANSWER} ${UNKNOWN_OUTCOME}` : NO_ANSWER)));
  if (response.ok || accept?.includes(response.status)) return response;
  const { message, reason, causes } = errorOf(await response.text().catch(() => ''));
  const text = message || `Error ${response.status}`;
  const isCutOff = isWrite && (response.status === 504 || reason === 'ServiceUnavailable');
  throw new Refusal(response.status, isCutOff ? `${text.replace(/\.$/, '')}. ${UNKNOWN_OUTCOME}` : text, reason, causes);
}

/** @param {string} body A `Status` of Kubernetes in JSON or YAML, or a sentence. @returns {{message: string, reason?: string, causes?: Refusal['causes']}} */
function errorOf(body) {
  try {
    const { message, reason, details } = JSON.parse(body);
    return { message: String(message ?? body), reason, causes: details?.causes };
  } catch {
    return { message: (/^message: (.*(\n .*)*)/m.exec(body)?.[1].replace(/^[>|]-?\n/, '') ?? body).trim() };
  }
}

/** @param {Response} response @returns {AsyncGenerator<string>} */
async function* chunks(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  const read = () => reader?.read().catch(() => Promise.reject(new Refusal(0, 'The manager’s response was cut off.')));
  for (let next = await read(); next && !next.done; next = await read()) yield next.value;
}

/** @param {Response} response */
export async function textOf(response) {
  let text = '';
  for await (const chunk of chunks(response)) {
    text += chunk;
    if (text.length > BODY_BYTES_MAX) throw new Refusal(413, 'The response is too large to display (over 32 MiB).');
  }
  return text;
}

/** @template T @param {string} path @param {Options} [options] @returns {Promise<T>} */
export const requestJson = async (path, options) => JSON.parse(await textOf(await request(path, options)));

/**
 * The lines of a response as they arrive. A longer line than `max` is cut a little after that.
 * @param {Response} response @param {number} max @returns {AsyncGenerator<string[]>}
 */
export async function* linesOf(response, max) {
  let rest = '';
  for await (const chunk of chunks(response)) {
    const lines = chunk.split('\n');
    lines[0] = rest.length > max ? rest : rest + lines[0];
    rest = lines.pop() ?? '';
    if (lines.length) yield lines;
  }
  if (rest) yield [rest];
}
