// The requests below /pontoon/v1, which the command line makes, too.

import { load } from '../core/frame.js';
import { linesOf, request, requestJson } from './http.js';

const ROOT = '/pontoon/v1';
const LINE_MAX = 1 << 20;

/** Parameters without a value are left out. @param {string} path @param {Record<string, string | undefined>} [params] */
export function adminPath(path, params = {}) {
  const query = String(new URLSearchParams(/** @type {string[][]} */ (Object.entries(params).filter(([, value]) => value))));
  return `${ROOT}/${path}${query && `?${query}`}`;
}

/** @template T @param {string} path @param {number} [everyMs] @returns {import('../core/frame.js').Loaded<T>} */
export const polled = (path, everyMs) => load(path, (signal) => requestJson(path, { signal }), everyMs);

/**
 * Starts long work, reports its steps, and returns its result. The work goes on if the tab closes.
 * @template T @param {string} path @param {object | undefined} json @param {(step: string) => void} report
 * @returns {Promise<T>}
 */
export async function work(path, json, report) {
  report('Starting');
  for await (const lines of linesOf(await request(path, { method: 'POST', json, lasts: true }), LINE_MAX)) {
    for (const { progress, result, error } of lines.filter(Boolean).map((line) => JSON.parse(line))) {
      if (error) throw new Error(error);
      if (result) return result;
      if (progress) report(progress);
    }
  }
  throw new Error('The manager stopped responding before the operation finished.');
}

/** The last answer, so that buttons do not flicker. @type {boolean | undefined} */
let hasAllPermissions;

/** Whether the user may do everything in the whole cluster, once that is known. Call it only while drawing. */
export function isAdministrator() {
  load('administrator', async (signal) => {
    const group = 'authorization.k8s.io/v1';
    const spec = { resourceAttributes: { verb: '*', group: '*', resource: '*' } };
    const json = { apiVersion: group, kind: 'SelfSubjectAccessReview', spec };
    /** @type {{status: {allowed?: boolean}}} */
    const { status } = await requestJson(`/apis/${group}/selfsubjectaccessreviews?resourceVersion=0`, { method: 'POST', json, signal });
    hasAllPermissions = Boolean(status.allowed);
  }, 60_000);
  return hasAllPermissions;
}
