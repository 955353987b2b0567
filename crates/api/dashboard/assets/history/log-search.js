// A search through the logs on all nodes, which finds the lines of deleted pods, too.

import { adminPath } from '../api/admin.js';
import { linesOf, request } from '../api/http.js';
import { inNamespace } from '../api/kube.js';
import { link } from '../api/live.js';
import { count, date, flags, now, number, quote, seconds } from '../core/format.js';
import { afterDraw, asError, keep, loading, redraw } from '../core/frame.js';
import { cut, html, visible } from '../core/html.js';
import { route, set } from '../core/route.js';
import { settings } from '../core/settings.js';
import { withoutColours } from '../detail/log-buffer.js';
import { levelOf, marked, patternOf, regexSwitch } from '../detail/log-line.js';
import { field, pick } from '../parts/form.js';
import { icon, mark } from '../parts/icons.js';
import { copy, failure, iconButton, nameOf, saveFile } from '../parts/pieces.js';

/** @import { View } from '../core/html.js' */
/** @import { Params } from '../core/route.js' */
/** @import { Ref } from '../api/types.js' */
/** @typedef {{time: string, node: string, pod: string, container: string, line: string}} Found */
/** @typedef {{namespace: string, name: string, grep: string, regex: string, resolve: string, period: string, until: string}} LogQuery */
/** @typedef {{lines: Found[], missing: {node: string, error: string}[], isDone?: boolean, error?: Error}} Search */

export const PERIODS = [['1h', 'Last hour'], ['24h', 'Last 24 hours'], ['7d', 'Last 7 days'], ['30d', 'Last 30 days']];
const LINES_MAX = 1000;
const LINE_MAX = 4000;
/** A record of the log, escaped as JSON. */
const RECORD_MAX = 8 << 20;

/** @param {string | undefined} given @param {string} otherwise */
export const periodOf = (given, otherwise) => PERIODS.find(([period]) => period === given)?.[0] ?? otherwise;

/** @param {string} period */
export const startOf = (period) => new Date(1000 * (now() - parseInt(period) * (period.endsWith('d') ? 86_400 : 3600))).toISOString();

/** @param {LogQuery} query @param {AbortSignal} signal */
function search({ period, ...query }, signal) {
  /** @type {Search} */
  const state = { lines: [], missing: [] };
  const read = async () => {
    const path = adminPath('logs', { ...query, since: startOf(period), ignoreCase: 'true', tail: String(LINES_MAX) });
    for await (const chunk of linesOf(await request(path, { signal, lasts: true }), RECORD_MAX)) {
      for (const found of chunk.filter(Boolean).map((line) => JSON.parse(line))) {
        if (found.error) state.missing.push(found);
        else state.lines.push({ ...found, line: cut(withoutColours(found.line).trimEnd(), LINE_MAX) });
      }
      redraw();
    }
  };
  read().catch((error) => (state.error = asError(error))).then(() => {
    state.isDone = true;
    afterDraw(() => document.getElementById('found')?.scrollTo({ top: 1e9 }));
    redraw();
  });
  return state;
}

/** `default`, unless the user has only others. */
export function usualNamespace() {
  const own = link.cluster?.namespaces ?? [];
  return own.includes('default') || !own.length ? 'default' : own[0];
}

/** @param {Ref} [of] Otherwise the user names what to search. @param {(typed: () => Params) => View} [buttons] */
export function logSearch(of, buttons) {
  const { params } = route;
  const regex = params.regex ? 'true' : '';
  /** @type {LogQuery} */
  const query = of
    ? { namespace: of.namespace, name: of.kind === 'Pod' ? of.name : nameOf(of), grep: params.find ?? '', regex, resolve: '', period: periodOf(params.old, '24h'), until: params.line ?? '' }
    : { namespace: params.in ?? params.ns ?? usualNamespace(), name: params.name ?? '', grep: params.grep ?? '', regex, resolve: 'true', period: periodOf(params.since, '24h'), until: params.until ?? '' };
  const key = `log search ${JSON.stringify(query)}`;
  const [values, tries] = [keep(`${key} form`, () => ({ ...query })), keep(`${key} tries`, () => ({ count: 0 }))];
  // All logs of a namespace are read only on request.
  const state = of || params.in ? keep(`${key} ${tries.count}`, (signal) => search(query, signal)) : undefined;
  const typed = () => {
    const { namespace, name, grep, period } = values;
    return of ? { find: grep, old: period } : { in: namespace.trim(), name: name.trim(), grep, since: period };
  };
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    tries.count += 1;
    set(typed());
  };
  const isLineLost = of && query.until && state?.isDone && !state.error && !state.lines.some(({ time }) => time === query.until);
  return html`<form class="toolbar lookup" role="search" aria-label="Logs on all nodes" @submit=${submit}>
      ${of ? '' : html`${field('Namespace', values, 'namespace', { isRequired: true })}${field('App, stack or pod', values, 'name', { example: 'All' })}`}
      ${field('Text', values, 'grep', { example: 'Any' })}${regexSwitch(typed)}${pick('Time', values, 'period', PERIODS)}
      <button class="primary">Search</button>
      ${query.until && html`<button type="button" @click=${() => set({ until: '', line: '' })}>Until ${date(seconds(query.until) ?? 0)} ${icon('close')}</button>`}
      <span class="end">${buttons?.(typed)}</span></form>
    ${failure(isLineLost ? 'The linked line isn’t among these lines. It may no longer be kept.' : state?.error)}
    ${state?.missing.length ? html`<div class="missing long" role="alert">${state.missing.slice(0, 5).map(({ node, error }) =>
      html`<p>${mark('warning', `Logs from node ${node} are missing: ${error}`)}</p>`)}
      ${state.missing.length > 5 ? html`<p>Logs are also missing from ${state.missing.slice(5).map(({ node }) => node).join(', ')}.</p>` : ''}</div>` : ''}
    <div id="found" class="log ${settings.logWrap === 'on' ? 'wrap' : ''}" role="log" aria-live="off" aria-label="Lines found" tabindex="0">${lines(key, query, state)}</div>
    ${footer(query, state)}`;
}

/** @param {string} key @param {LogQuery} query @param {Search | undefined} state @returns {View} */
function lines(key, { grep, until }, state) {
  if (!state) return html`<p class="note">Logs are kept even after a pod is deleted. Enter the name of a current or deleted app, or search a whole namespace.</p>`;
  if (!state.lines.length) return state.isDone ? html`<p class="note">${state.error ? '' : 'No matching lines.'}</p>` : loading;
  // The page is drawn each second, and these do not change.
  const drawn = keep(`${key} lines`, () => ({ state, length: 0, view: /** @type {View} */ ('') }));
  if (drawn.state === state && drawn.length === state.lines.length) return drawn.view;
  const { pattern } = patternOf(grep);
  const view = state.lines.map(({ time, node, pod, container, line }) => {
    const level = levelOf(line);
    const stamp = settings.logTime === 'utc' ? time.slice(0, 19).replace('T', ' ') : date(seconds(time) ?? 0);
    return html`<div class="${time === until ? 'chosen' : ''} ${level ?? ''}">${level && icon(level)}<time title=${time}>${stamp.slice(5)}</time><b
      title="${pod}, container ${container}, on ${node}">${pod.length > 22 ? `${pod.slice(0, 15)}…${pod.slice(-6)}` : pod}</b><span>${marked(line, pattern)}</span></div>`;
  });
  return Object.assign(drawn, { state, length: view.length, view }).view;
}

/** @param {LogQuery} query @param {Search | undefined} state */
function footer({ namespace, name, grep, regex, period, until }, state) {
  const filter = regex ? ` | grep -iP -e ${quote(grep)}` : `${flags({ grep })} -i`;
  const command = `pontoon logs ${quote(name || 'NAME')}${inNamespace(namespace)}${flags({ since: period, until })}${grep && filter}`;
  const found = state?.lines ?? [];
  const save = () => saveFile(`${name || namespace}.log`, found.map(({ time, pod, line }) => `${time} ${pod} ${visible(line)}\n`));
  return html`<footer class="toolbar">
    <small role="status">${!state?.isDone ? '' : found.length < LINES_MAX ? count(found.length, 'line') : `The newest ${number(LINES_MAX)} lines`}</small>
    <span class="end"><code class="desktop" title=${command}>${command}</code>
      ${iconButton('copy', 'Copy the command', () => copy(command))}${iconButton('save', 'Save these lines', save)}</span></footer>`;
}
