// The log of a pod, or of a whole app or stack, with search. It stays where one reads.

import { inNamespace } from '../api/kube.js';
import { count, date, number, quote } from '../core/format.js';
import { afterDraw, focusSoon, keep, loading, redraw } from '../core/frame.js';
import { current, html, repeat, valueOf, visible } from '../core/html.js';
import { refText, route, set } from '../core/route.js';
import { remember, settings } from '../core/settings.js';
import { logSearch } from '../history/log-search.js';
import { icon, mark } from '../parts/icons.js';
import { choice, copy, failure, iconButton, nameOf, saveFile, toggle } from '../parts/pieces.js';
import { LINES_MAX, read } from './log-buffer.js';
import { levelOf, marked, patternOf, regexSwitch } from './log-line.js';
import { chosenContainer, containerChoice, podChoice, PODS_MAX, podsOf } from './pods.js';

/** @import { LogBuffer, LogLine } from './log-buffer.js' */
/** @import { View } from '../core/html.js' */
/** @import { Params } from '../core/route.js' */
/** @import { Pod } from './pods.js' */
/** @import { Ref } from '../api/types.js' */
/**
 * @typedef {object} Reader
 * @property {LogLine[]} [held] The lines as they were when the user scrolled up.
 * @property {number} heldAt How many lines had been added by then.
 * @property {number} first Of the held lines, the first that is an element.
 * @property {boolean} isOnlyMatches
 * @property {LogLine} [match] The match that the user has gone to.
 * @property {string} [sought] The line of the link that has been found.
 * @property {{source: string, hits: WeakMap<LogLine, boolean>}} known Which lines match.
 */

/** So many lines are elements at a time. */
const WINDOW = 300;
const element = () => document.getElementById('log');

/** @param {Ref} of */
export function logs(of) {
  const isOld = Boolean(route.params.old);
  /** @param {() => Params} more What else changes in the address. */
  const older = (more) => html`<button type="button" id="older" class="plain toggle" aria-pressed=${isOld}
    title="Search the logs on all nodes, including deleted pods" @click=${() => showOlder({ ...more(), old: isOld ? '' : '24h', line: '' })}>Older logs</button>`;
  return isOld ? logSearch(of, older) : following(of, older(() => ({})));
}

/** @param {Params} changes */
function showOlder(changes) {
  set(changes);
  focusSoon('#older');
}

/** The container whose log says why the pod fails. @param {Pod} pod */
const crashingIn = ({ evidence }) => (evidence?.show === 'log' && evidence.container) || '';

/** Tells a pod's lines from those of others: the end of its name, or in a stack its service. @param {Ref} of @param {Pod} pod */
const tagOf = (of, pod) => (of.kind === 'Stack' ? nameOf(pod.app).replace(`${of.name}_`, '') : pod.name.slice(pod.name.lastIndexOf('-') + 1).slice(-8));

/** @param {Ref} of @param {View} older */
function following(of, older) {
  const { pod: podName = '', previous, find = '', line: linked } = route.params;
  const { rows: all, total, asked } = podsOf(of);
  // The services of a stack each show their first container, and one that crashes.
  const names = of.kind === 'Stack' ? [] : [...new Set(all.flatMap((pod) => [...pod.containers, ...pod.initContainers]))];
  const memory = keep(`log container ${refText(of)}`, () => ({ container: '' }));
  if (names.length && !names.includes(memory.container)) {
    memory.container = all.filter((pod) => !podName || pod.name === podName).map(crashingIn).find(Boolean) ?? names[0];
  }
  const container = chosenContainer(names) ?? memory.container;
  memory.container = container;
  const key = `log ${refText(of)} ${podName} ${container} ${previous} ${settings.logLines}`;
  /** @type {LogBuffer} */
  const buffer = keep(key, () => ({ lines: [], characters: 0, added: 0, dropped: 0, lasts: new Map() }));
  /** @type {Reader} */
  const reader = keep(`${key} reader`, () => ({ heldAt: 0, first: 0, isOnlyMatches: true, known: { source: '', hits: new WeakMap() } }));
  const pods = all.filter((pod) => pod.node && (!podName || pod.name === podName) && (!previous || pod.restarts));
  const lines = String(Math.ceil(Math.min(Number(settings.logLines), LINES_MAX / (pods.length || 1))));
  const sources = pods.flatMap((pod) => [...new Set(container ? [container] : [pod.containers[0], crashingIn(pod)])].filter(Boolean).map((its, at) =>
    keep(`${key} ${pod.id} ${its}`, (signal) =>
      read(buffer, { pod, tag: at ? its : tagOf(of, pod), container: its, previous: Boolean(previous), lines, isAlone: pods.length === 1 }, signal))));

  const { pattern, error } = patternOf(find);
  const matches = pattern && matching(reader, reader.held ?? buffer.lines, pattern);
  const shown = matches && reader.isOnlyMatches ? matches : (reader.held ?? buffer.lines);
  seekLinkedLine(reader, buffer, shown);
  const first = reader.held ? reader.first : Math.max(0, shown.length - WINDOW);
  if (!reader.held) afterDraw(() => element()?.scrollTo({ top: 1e9 }));
  const hasPods = of.kind !== 'Pod' && !podName;
  const waits = !asked || sources.some((source) => !source.hasBegun && !source.error);
  const why = buffer.lines.length ? 'No matching lines.' : pods.length ? 'No logs yet.'
    : previous ? 'No container has restarted.' : 'No pod has started.';
  const line = of.kind === 'Stack' ? `pontoon logs ${quote(of.name)}${inNamespace(of.namespace)} --since 1h` : `kubectl logs ${quote(podName || `${of.kind.toLowerCase()}/${of.name}`)}${inNamespace(of.namespace)}`
    + `${hasPods ? ' --all-pods' : ''} -c ${quote(container)} ${previous ? '--previous' : '--follow'}`;
  return html`<div class="toolbar">
      ${finder(reader, buffer, shown, matches)}
      ${podChoice(all, podName, total > PODS_MAX ? `${PODS_MAX} of ${number(total)} pods` : `All ${count(total, 'pod')}`)}
      ${containerChoice(names, container)}
      ${toggle('Previous', Boolean(previous), (isOn) => set({ previous: isOn ? 'true' : '', line: '' }))}${older}
    </div>
    ${failure(error ?? (buffer.lines.length ? '' : sources.find((source) => source.error)?.error))}
    ${linked && linked !== reader.sought && !waits ? html`<div class="toolbar late" role="status">${mark('warning', 'The linked line isn’t among the latest lines.')}
      <button @click=${() => showOlder({ old: '30d' })}>Find it in older logs</button></div>` : ''}
    <div id="log" class="log ${settings.logWrap === 'on' ? 'wrap' : ''}" role="log" aria-live="off" aria-label="Log" tabindex="0"
      @scroll=${() => onScroll(reader, buffer, shown, first)}
      @keydown=${(/** @type {KeyboardEvent} */ event) => onKey(event, reader, buffer)}>
      ${shown.length ? repeat(shown.slice(first, first + WINDOW), (its) => its.id, (its) => row(its, reader, hasPods, pattern))
      : waits && !buffer.lines.length ? loading : html`<p class="note">${why}</p>`}
    </div>
    ${footer(reader, buffer, shown, line, of)}`;
}

/** @param {Reader} reader @param {LogLine[]} lines @param {RegExp} pattern */
function matching(reader, lines, pattern) {
  if (reader.known.source !== pattern.source) reader.known = { source: pattern.source, hits: new WeakMap() };
  const { hits } = reader.known;
  return lines.filter((line) => {
    if (!hits.has(line)) hits.set(line, line.text.search(pattern) >= 0);
    return hits.get(line);
  });
}

/** @param {Reader} reader @param {LogBuffer} buffer @param {LogLine[]} shown @param {LogLine[]} [matches] */
function finder(reader, buffer, shown, matches) {
  const onInput = (/** @type {Event} */ event) => {
    follow(reader);
    set({ find: valueOf(event), line: '' });
  };
  const onKey = (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== 'Enter' || !matches?.length) return;
    const at = reader.match ? matches.indexOf(reader.match) : matches.length;
    reader.match = matches.at((at + (event.shiftKey ? 1 : -1)) % matches.length);
    if (reader.match) goTo(reader, buffer, shown, reader.match);
  };
  const only = (/** @type {boolean} */ isOn) => {
    reader.isOnlyMatches = isOn;
    follow(reader);
  };
  return html`<label class="field">${icon('search')}<input type="search" aria-label="Find in the log" maxlength="200"
      placeholder="Find ${route.params.regex ? 'a regular expression' : 'text'}" title="Press Enter for the previous match" spellcheck="false"
      .value=${current(route.params.find ?? '')} @input=${onInput} @keydown=${onKey}></label>
    ${regexSwitch(() => {
      follow(reader);
      return { line: '' };
    })}
    ${matches && html`<small>${number(matches.length)} of ${number((reader.held ?? buffer.lines).length)}</small>
      ${toggle('Only matches', reader.isOnlyMatches, only)}`}<span class="end"></span>`;
}

/** @param {Reader} reader @param {LogBuffer} buffer @param {number} first */
function hold(reader, buffer, first) {
  if (!reader.held) Object.assign(reader, { held: buffer.lines, heldAt: buffer.added });
  reader.first = Math.max(0, first);
  redraw();
}

/** @param {Reader} reader */
function follow(reader) {
  Object.assign(reader, { held: undefined, match: undefined });
  redraw();
}

/** @param {Reader} reader @param {LogBuffer} buffer @param {LogLine[]} shown @param {LogLine} line */
function goTo(reader, buffer, shown, line) {
  hold(reader, buffer, Math.min(shown.indexOf(line) - WINDOW / 2, shown.length - WINDOW));
  requestAnimationFrame(() => document.getElementById(`line-${line.id}`)?.scrollIntoView({ block: 'center' }));
}

/** @param {Reader} reader @param {LogBuffer} buffer @param {LogLine[]} shown */
function seekLinkedLine(reader, buffer, shown) {
  const stamp = route.params.line;
  const line = stamp && stamp !== reader.sought && shown.find((its) => its.stamp === stamp);
  if (!line) return;
  reader.sought = stamp;
  goTo(reader, buffer, shown, line);
}

/** Near an edge of the window, moves the window. @param {Reader} reader @param {LogBuffer} buffer @param {LogLine[]} shown @param {number} first */
function onScroll(reader, buffer, shown, first) {
  const log = element();
  if (!log || (reader.held && reader.first !== first)) return;
  const below = log.scrollHeight - log.clientHeight - log.scrollTop;
  const last = Math.max(0, shown.length - WINDOW);
  if (below < 4 && first >= last) return reader.held && !reader.match && !route.params.line && follow(reader);
  const next = log.scrollTop < 400 && first ? Math.max(0, first - WINDOW / 3) : below < 400 ? Math.min(last, first + WINDOW / 3) : first;
  // Lines may have arrived since `shown` was drawn, and these must not move it.
  if (!reader.held) Object.assign(reader, { held: buffer.lines.filter((line) => line.id <= reader.heldAt) });
  hold(reader, buffer, next);
  const anchor = document.getElementById(`line-${shown[first + WINDOW / 2]?.id}`);
  const before = anchor?.offsetTop ?? 0;
  if (anchor && next !== first) afterDraw(() => log.scrollBy({ top: anchor.offsetTop - before }));
}

/** @param {KeyboardEvent} event @param {Reader} reader @param {LogBuffer} buffer */
function onKey(event, reader, buffer) {
  if (event.key === 'End') follow(reader);
  else if (event.key === 'Home') {
    hold(reader, buffer, 0);
    afterDraw(() => element()?.scrollTo({ top: 0 }));
  } else return;
  event.preventDefault();
}

/** @param {LogLine} line @param {Reader} reader @param {boolean} hasPods @param {RegExp} [pattern] */
function row(line, reader, hasPods, pattern) {
  const at = Date.parse(line.stamp);
  const clock = settings.logTime === 'utc' ? line.stamp.slice(11, 19) : new Date(at).toTimeString().slice(0, 8);
  const isChosen = line === reader.match || line.stamp === route.params.line;
  const choose = () => {
    reader.sought = line.stamp;
    set({ line: isChosen ? '' : line.stamp });
  };
  const level = levelOf(line.text);
  return html`<div id="line-${line.id}" class="${isChosen ? 'chosen' : ''} ${level ?? ''}">${level && icon(level)}${settings.logTime === 'off' ? ''
    : html`<time title="${date(at / 1000)}; click to link to this line" @click=${choose}>${clock}${line.stamp.slice(19, 23)}</time>`
  }${hasPods ? html`<b title=${line.pod}>${line.tag}</b>` : ''
  }<span>${marked(line.text, pattern)}</span></div>`;
}

/** @param {Reader} reader @param {LogBuffer} buffer @param {LogLine[]} shown @param {string} command @param {Ref} of */
function footer(reader, buffer, shown, command, of) {
  if (!reader.held) reader.heldAt = buffer.added;
  const fresh = buffer.added - reader.heldAt;
  const save = () => saveFile(`${of.name}.log`, shown.map((line) => `${line.stamp} ${line.pod} ${visible(line.text)}\n`));
  const sizes = ['100', '1000', '10000'].map((size) => [size, `Last ${number(Number(size))}`]);
  return html`<footer class="toolbar">
    ${reader.held && html`<button class="primary floating" @click=${() => follow(reader)}>
      ${icon('down')}${fresh ? count(fresh, 'new line') : 'Jump to latest'}</button>`}
    ${choice('Lines per pod', settings.logLines, sizes, (size) => remember('logLines', size))}
    ${choice('Times', settings.logTime, [['local', 'Local time'], ['utc', 'UTC'], ['off', 'No timestamps']], (kind) => remember('logTime', kind))}
    ${toggle('Wrap', settings.logWrap === 'on', (isOn) => remember('logWrap', isOn ? 'on' : 'off'))}
    ${buffer.dropped ? html`<small>${count(buffer.dropped, 'older line')} dropped</small>` : ''}
    <span class="end"><code class="desktop" title=${command}>${command}</code>
      ${iconButton('copy', 'Copy the command', () => copy(command))}${iconButton('save', 'Save these lines', save)}</span>
  </footer>`;
}
