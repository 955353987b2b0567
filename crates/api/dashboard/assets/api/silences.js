// The silences that haven't ended. Call these only while drawing.

import { adminPath, polled } from './admin.js';

/** @typedef {{namespace?: string, name?: string}} Subject */
/** @typedef {Subject & {until: string, comment?: string, user: string, isOfCluster: boolean, problems?: {namespace: string, title: string}[]}} Silence */

/** @returns {import('../core/frame.js').Loaded<{silences: Silence[]}>} */
export const allSilences = () => polled(adminPath('silences'), 15_000);

/** The silence that covers a row's problem. @param {import('./types.js').Common} row */
export const silenceOf = (row) => allSilences().value?.silences.find(({ problems }) =>
  problems?.some(({ namespace, title }) => namespace === row.namespace && title === row.silenceAs));
