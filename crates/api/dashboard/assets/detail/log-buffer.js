// The lines of several containers in the order of their times, in bounded memory.

import { isMultiplexed, linesOf, request } from '../api/http.js';
import { pathOf } from '../api/kube.js';
import { asError, pause, redraw } from '../core/frame.js';

/** @import { Ref } from '../api/types.js' */
/** @typedef {{id: number, stamp: string, pod: string, tag: string, text: string}} LogLine */
/**
 * `lasts` has the time of each container's last line.
 * @typedef {{lines: LogLine[], characters: number, added: number, dropped: number, lasts: Map<string, string>}} LogBuffer
 */
/** @typedef {{pod: Ref, tag: string, container: string, previous: boolean, lines: string, isAlone: boolean}} LogSource */

export const LINES_MAX = 20_000;
const CHARACTERS_MAX = 8_000_000;
const LINE_MAX = 8000;

/** Takes out the codes of colours. Other codes stay, and show as text. @param {string} text */
export const withoutColours = (text) =>
  text.replace(/(\p{Cc})\[[\d;:]*m/gu, (code, first) => (first === '\u001b' ? '' : code));

/** @param {LogBuffer} buffer @param {LogLine[]} lines */
function add(buffer, lines) {
  const isInOrder = (buffer.lines.at(-1)?.stamp ?? '') <= lines[0].stamp;
  const all = buffer.lines.concat(lines);
  if (!isInOrder) all.sort((a, b) => (a.stamp < b.stamp ? -1 : +(a.stamp > b.stamp)));
  for (const line of lines) buffer.characters += line.text.length;
  let first = 0;
  while (all.length - first > LINES_MAX || buffer.characters > CHARACTERS_MAX) {
    buffer.characters -= all[first].text.length;
    first += 1;
  }
  buffer.dropped += first;
  buffer.lines = first ? all.slice(first) : all;
  redraw();
}

/** @param {LogBuffer} buffer @param {string} pod @param {string} tag @param {string} line A time, a space and the text. @returns {LogLine[]} */
function parsed(buffer, pod, tag, line) {
  const [head, second, fraction = ''] = /^(\d{4}-[\d-]+T[\d:]+)(?:\.(\d+))?Z /.exec(line) ?? [];
  if (!head) return [];
  const text = withoutColours(line.slice(head.length, head.length + LINE_MAX)).replace(/\r$/, '');
  const end = line.length > head.length + LINE_MAX ? '… (cut)' : '';
  // A slice would keep the whole chunk that it is from in memory.
  const [stamp, copy] = structuredClone([`${second}.${fraction.padEnd(9, '0')}Z`, text + end]);
  return [{ id: (buffer.added += 1), stamp, pod, tag, text: copy }];
}

/**
 * Follows a container through its restarts. Without HTTP/2, several are polled instead, so that
 * they leave the dashboard some connections.
 * @param {LogBuffer} buffer @param {LogSource} source @param {AbortSignal} signal
 */
export function read(buffer, { pod, tag, container, previous, lines, isAlone }, signal) {
  /** @type {{error?: Error, hasBegun?: boolean}} */
  const state = {};
  const source = `${pod.name} ${container}`;
  let last = buffer.lasts.get(source) ?? '';
  const once = async () => {
    const query = new URLSearchParams({ container, timestamps: 'true', tailLines: last ? String(LINES_MAX) : lines });
    if (last) query.set('sinceTime', `${last.slice(0, 19)}Z`);
    if (previous) query.set('previous', 'true');
    else if (isMultiplexed || isAlone) query.set('follow', 'true');
    const response = await request(`${pathOf(pod)}/log?${query}`, { signal, lasts: true });
    Object.assign(state, { error: undefined, hasBegun: true });
    redraw();
    const known = last;
    for await (const chunk of linesOf(response, 2 * LINE_MAX)) {
      const fresh = chunk.flatMap((line) => parsed(buffer, pod.name, tag, line)).filter((line) => line.stamp > known);
      if (!fresh.length) continue;
      for (const { stamp } of fresh) if (stamp > last) last = stamp;
      if (buffer.lasts.size > LINES_MAX) buffer.lasts.clear();
      buffer.lasts.set(source, last);
      add(buffer, fresh);
    }
  };
  queueMicrotask(async () => {
    while (!signal.aborted && !(previous && state.hasBegun)) {
      await once().catch((error) => {
        state.error = asError(error);
        redraw();
      });
      await pause(state.error ? 5000 : 2000, signal);
    }
  });
  return state;
}
