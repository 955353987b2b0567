// Which pod and container of an app the logs, the terminal and the graphs are of.

import { rowsOf } from '../api/live.js';
import { route, set } from '../core/route.js';
import { choice } from '../parts/pieces.js';

/** @import { Lists, Ref } from '../api/types.js' */
/** @typedef {Lists['pods']} Pod */

export const PODS_MAX = 50;
const NAME_MAX = 28;

/** Only their ends tell the pods of an app apart, so a long name loses its middle. @param {string} name */
export const shortPodName = (name) => (name.length > NAME_MAX ? `${name.slice(0, 14)}…${name.slice(-6)}` : name);

/** The worst first. @param {Ref} of */
export const podsOf = (of) => rowsOf('itsPods', 'pods', { of, limit: PODS_MAX });

/** @param {{pod?: string, container?: string}} choice */
const inAddress = (choice) => set({ ...choice, line: '' });

/** @param {Pod[]} pods @param {string} value @param {string} [all] The words for all of them. */
export function podChoice(pods, value, all, change = inAddress) {
  const names = [...new Set([...pods.map((pod) => pod.name), value])].filter(Boolean).sort();
  if (names.length < 2) return '';
  const options = [...(all ? [['', all]] : []), ...names.map((name) => [name, shortPodName(name)])];
  return choice('Pod', value, options, (pod) => change({ pod }));
}

/** @param {string[]} names @param {string} value @param {string} [all] */
export function containerChoice(names, value, all, change = inAddress) {
  if (names.length < 2) return '';
  const options = [...(all ? [['', all]] : []), ...names.map((name) => [name])];
  return choice('Container', value, options, (container) => change({ container }));
}

/** @param {string[]} names */
export const chosenContainer = (names) => names.find((name) => name === route.params.container);
