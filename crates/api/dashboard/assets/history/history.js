// History: the problems and changes of the last weeks, and the logs of pods that are gone.

import { adminPath } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { date, duration, minute, now, number, quote, seconds } from '../core/format.js';
import { load } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { linkOpen, linkTo, route, set } from '../core/route.js';
import { note, rowButtons, table } from '../detail/frame.js';
import { mark } from '../parts/icons.js';
import { awaited, choice, command, empty, failure, fullName, kindWord, prose, tabs } from '../parts/pieces.js';
import { filterField, matcher, noMatch } from '../parts/toolbar.js';
import { logSearch, PERIODS, periodOf, startOf } from './log-search.js';
import { requestSearch } from './request-search.js';

/** @import { View } from '../core/html.js' */
/** @import { Ref } from '../api/types.js' */
/** @typedef {Ref & {at: string, what: string, user?: string, commit?: string}} Change */
/**
 * @typedef {Ref & {severity: 'warning' | 'failing', verdict: string, cause: string, since: string, ended?: string,
 *   outcome?: string, repeats: number, changes?: Change[], pod?: string, silencedUntil?: string, isRecovering?: boolean}} Incident
 */

const ROWS_MAX = 300;
/** @type {Record<string, string>} */
const OUTCOMES = { deleted: 'until it was deleted', worsened: 'until it got worse', superseded: 'until the next failure' };

/** @type {[string, string, () => View][]} */
const SECTIONS = [
  ['', 'Problems', () => listing('problems', ['Since', 'What', 'Problem', 'Lasted', ''], incidentCells,
    (/** @type {Incident} */ its) => `${its.verdict} ${its.cause}`)],
  ['changes', 'Changes', () => listing('changes', ['Time', 'What', 'Change', 'Who'], changeCells,
    (/** @type {Change} */ its) => `${its.what} ${its.user ?? ''} ${its.commit ?? ''}`)],
  ['logs', 'Logs', () => logSearch()],
  ['requests', 'Requests', () => requestSearch()],
];

export function history() {
  const [section, , view] = SECTIONS.find(([path]) => path === route.section) ?? SECTIONS[0];
  const links = SECTIONS.map(([path, title]) =>
    ({ title, link: linkTo(path ? `past/${path}` : 'past', { since: route.params.since }), isCurrent: path === section }));
  return html`${tabs('Lists', links)}${keyed(section, view())}`;
}

/**
 * @template {Ref} T @param {'problems' | 'changes'} list @param {string[]} titles
 * @param {(item: T) => View[]} cellsOf @param {(item: T) => string} textOf
 */
function listing(list, titles, cellsOf, textOf) {
  const { ns: namespace, q } = route.params;
  const period = periodOf(route.params.since, '7d');
  const { value, error } = load(`${list} ${namespace} ${period}`, async (signal) =>
    /** @type {Record<string, T[]>} */ (await requestJson(adminPath(list, { namespace, since: startOf(period) }), { signal }))[list], 15_000);
  const matches = matcher(q);
  const found = value?.filter((item) => matches(`${item.namespace}/${item.name} ${item.title} ${item.kind} ${textOf(item)}`));
  const content = !found ? awaited(error) : found.length ? html`${failure(error)}${table(titles, found.slice(0, ROWS_MAX).map(cellsOf))}
    ${found.length > ROWS_MAX ? note(`Showing the latest ${ROWS_MAX} of ${number(found.length)}. Use the filter to find the rest.`) : ''}`
    : q ? noMatch() : empty(`No ${list} in this period`, 'Problems and changes are kept for 30 days by default.');
  return html`<div class="toolbar">${filterField(list)}${choice('Time', period, PERIODS, (since) => set({ since }))}</div>
    <div class="body" tabindex="0" role="group" aria-label="Earlier ${list}">${content}
      ${found?.length ? command(`pontoon ${list} --since ${period}${namespace ? ` -n ${quote(namespace)}` : ''}`) : ''}</div>`;
}

/** @param {Ref} ref */
function subject(ref) {
  const named = { ...ref, title: ref.title || undefined };
  return html`<a class="name long subject" href=${linkOpen(named)}>${fullName(named)}</a><small>${kindWord(ref)}</small>`;
}

/** @param {string} time */
const moment = (time) => html`<time class="unbroken" title=${date(seconds(time) ?? 0)}>${minute(seconds(time))}</time>`;

/** @param {Change} change */
const changeCells = (change) => [moment(change.at), subject(change),
  html`<span class="long">${change.what}</span>${change.commit && html`<small class="long">${change.commit}</small>`}`,
  html`<span class="long">${change.user}</span>`];

/** @param {Incident} incident */
function incidentCells(incident) {
  const { namespace, name, title, severity, verdict, cause, since, ended, outcome, repeats, changes, pod, silencedUntil } = incident;
  const lasted = duration((seconds(ended) ?? now()) - (seconds(since) ?? 0));
  const remarks = [OUTCOMES[outcome ?? ''], repeats > 0 && `came back ${repeats > 1 ? `${number(repeats)} times` : 'once'}`, !ended && silencedUntil && 'silenced',
    incident.isRecovering && 'recovering'];
  const until = ended && new Date(Date.parse(ended) + 60_000).toISOString();
  const logs = linkTo('past/logs', { in: namespace, name: title || name, since: route.params.since ?? '7d', until });
  return [
    moment(since), subject(incident),
    html`${mark(severity, verdict)}<div class="long">${prose(cause)}</div>
      ${changes?.slice(0, 3).map((change) => html`<small class="long">Preceded by: ${change.what}</small>`)}`,
    html`<span class="unbroken">${ended ? lasted : html`<b>${lasted} so far</b>`}</span><small>${remarks.filter(Boolean).join(', ')}</small>`,
    rowButtons(pod ? html`<a class="button" href=${logs} aria-label="Logs of ${title || name}">Logs</a>` : ''),
  ];
}
