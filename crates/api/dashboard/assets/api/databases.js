// The requests of `pontoon db`.

import { date } from '../core/format.js';
import { load } from '../core/frame.js';
import { adminPath } from './admin.js';
import { linesOf, request, requestJson } from './http.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { StackName } from './stacks.js' */
/**
 * `owner` is the stack that runs an attached database. `recovery` is missing if point-in-time recovery is off.
 * @typedef {{name: string, engine: string, image: string, isAdded: boolean, variable?: string | null, owner?: string | null,
 *   isReady: boolean, bytes?: number | null, recovery?: {windows: {from: string, until: string}[], problem?: string | null} | null,
 *   copy?: {name: string, origin: string, isComplete: boolean} | null, undo?: string | null, problems: string[], standby?: Standby}} Database
 */
/**
 * @typedef {{state: 'syncing' | 'ready' | 'switching' | 'standbyDown' | 'primaryDown', primaryNode: string, standbyNode: string,
 *   lagBytes?: number | null, progress?: string | null}} Standby
 */
/** @typedef {{database?: string, action: string | object, isConfirmed?: boolean}} DatabaseRequest */
/** With `confirm`, nothing has changed, and its text says what the change would lose. @typedef {{confirm?: string, done?: {message: string}}} DatabaseReport */

const LINE_MAX = 1 << 20;
/** Each read asks the databases for their sizes. */
const REFRESH_MS = 15_000;
const NOT_READY_MS = 3000;

/** The manager's sentences have times in UTC, and the dashboard shows local ones. @param {string} text */
export const inLocalTime = (text) => text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) => date(Date.parse(time) / 1000));

/** @param {StackName} stack @returns {Loaded<{databases: Database[]}>} */
export function databasesOf({ namespace, name }) {
  const path = adminPath('databases', { namespace, stack: name });
  return load(path, (signal) => /** @type {Promise<{databases: Database[]}>} */ (requestJson(path, { signal })),
    (list) => (list?.databases.some((its) => !its.isReady || (its.standby && its.standby.state !== 'ready')) ? NOT_READY_MS : REFRESH_MS));
}

/**
 * Reports the steps of a change, and returns its last report. The change goes on if the tab closes.
 * @param {StackName} stack @param {DatabaseRequest} json @param {(step: string) => void} report @returns {Promise<DatabaseReport>}
 */
export async function changeDatabase({ namespace, name }, json, report) {
  report('Starting');
  const response = await request(adminPath('databases/change', { namespace, stack: name }), { method: 'POST', json, lasts: true });
  for await (const lines of linesOf(response, LINE_MAX)) {
    for (const { progress, failed, ...last } of lines.filter((line) => line.trim()).map((line) => JSON.parse(inLocalTime(line)))) {
      if (failed !== undefined) throw new Error(failed);
      if (progress === undefined) return last;
      report(progress);
    }
  }
  throw new Error('The manager stopped responding. The change may still finish, so check the database before you try again.');
}
