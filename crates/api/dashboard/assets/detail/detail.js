// An open object of the cluster, with its buttons and tabs.

import { listOf, may, stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { keep, lazy, loading } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { linkTo, linkWith, refText, route, TAB_CLOSED } from '../core/route.js';
import { discard, drafts, editor } from '../parts/editor.js';
import { icon, mark } from '../parts/icons.js';
import { empty, failure, fullName, kindWord, prose, statusOf, tabs } from '../parts/pieces.js';
import { silenceButton } from '../setup/silences.js';
import { stackParts } from '../stack/stack.js';
import { buttonsFor } from './actions.js';
import { events } from './events.js';
import { head, scrolling } from './frame.js';
import { overview } from './overview.js';
import { appDomains, appVariables, hasDomains, hasVariables } from './settings.js';

/** @import { View } from '../core/html.js' */
/** @import { Lists, Ref, Row } from '../api/types.js' */

/** @param {Record<string, string>[]} subjects */
const graphs = (subjects) => scrolling(lazy('graphs', () => import('./graphs.js'), (module) => module.graphs(subjects)));

/** The cluster as a whole: its own problems, and its graphs. @param {Ref} ref */
function cluster(ref) {
  const { rows } = rowsOf('own', 'problems', { of: ref, limit: 100 });
  const causes = rows.map((row) => html`<section class="why ${row.state}" aria-label="Cause">
    <header>${icon(row.state)}<p>${prose(row.cause ?? '')}</p></header><footer>${silenceButton(row)}</footer></section>`);
  return html`${head(html`<b>The cluster</b>`, 'Totals for all nodes in the last hour')}
    ${scrolling(html`${causes}${lazy('graphs', () => import('./graphs.js'), (module) => module.graphs([{}]))}`)}`;
}

/** The unsaved edits of a deleted object, so that the user can copy them. */
const leftDrafts = () => [...drafts].filter(([, { owner, base, text }]) => owner === route.params.open && text !== base)
  .map(([key, draft]) => html`<div class="toolbar">${mark('warning', 'This was deleted before you saved. Your text is kept until you close the browser tab.')}
    <button @click=${() => discard(key)}>Discard</button></div>${editor('Unsaved text', draft)}`);

/** @param {Ref} ref */
export function detail(ref) {
  const list = listOf(ref.kind);
  if (!list) return cluster(ref);
  const { rows, asked, error } = rowsOf('own', list, { of: ref, limit: 100 });
  // The log of a pod that is gone stays in sight.
  const last = keep(`row ${refText(ref)}`, () => /** @type {{row?: Row}} */ ({}));
  const own = rows.filter((row) => refText(row) === refText(ref));
  const row = (last.row = own[0] ?? last.row);
  const unsaved = asked && !error && !own.length ? leftDrafts() : [];
  if (unsaved.length) return html`${head(fullName(row ?? ref), html`${kindWord(ref)}${mark('unknown', 'Deleted')}`)}${unsaved}`;
  if (!row) {
    const missing = empty('Not found', 'It was deleted or never existed. Check the events for details.', ['apps', 'stacks', 'pods'].includes(list)
      ? html`<a class="button" href=${linkTo('past/logs', { in: ref.namespace, name: ref.name, since: '30d', grep: route.params.find, regex: route.params.regex, until: route.params.line })}>Search old logs</a>` : '');
    return html`${head(fullName(ref), kindWord(ref))}${scrolling(asked ? failure(error) || html`${missing}${events(ref)}` : loading)}`;
  }
  const { views, buttons } = 'latest' in row ? stackParts(row) : { views: tabsOf(row, list, own), buttons: buttonsFor(row) };
  const tab = Object.keys(views).find((title) => title.toLowerCase() === route.params.tab) ?? Object.keys(views)[0];
  const links = Object.keys(views).map((title, at) => ({
    title, isCurrent: title === tab, link: linkWith({ ...TAB_CLOSED, tab: at ? title.toLowerCase() : '' }),
  }));
  const state = own.length ? mark(row.state, statusOf(row)) : mark('unknown', 'Deleted');
  // A shell goes on behind the other tabs.
  const hasShell = tab === 'Terminal' || route.shellFor === route.params.open;
  return html`${head(fullName(row), html`${kindWord(row)}${state}`, own.length ? buttons : '')}
    ${tabs('Details', links)}${tab === 'Terminal' ? '' : keyed(tab, views[tab]())}
    ${hasShell && 'Terminal' in views ? html`<div class="shell" ?hidden=${tab !== 'Terminal'}>${views.Terminal()}</div>` : ''}`;
}

/** As for `pontoon exec`, the right to change a stack opens its containers. @param {Row} row @param {Ref} pod */
function mayEnter(row, pod) {
  if (may('create', pod, 'exec')) return true;
  const app = 'app' in row ? rowsOf('itsApp', 'apps', { of: row.app, limit: 100 }).rows.find((its) => refText(its) === refText(row.app)) : row;
  const stack = app && 'swarm' in app && app.swarm?.stack;
  return stack ? may('update', stackRef({ namespace: row.namespace, name: stack })) : false;
}

/** @param {Row} row @param {keyof Lists} list @param {Row[]} own @returns {Record<string, () => View>} */
function tabsOf(row, list, own) {
  const { namespace, name } = row;
  const runs = list === 'apps' || list === 'pods';
  const pod = { kind: 'Pod', namespace, name: list === 'pods' ? name : '' };
  const mayGet = may('get', row);
  const hosts = own.flatMap((its) => ('host' in its ? { namespace, host: its.host } : []));
  return {
    ...(list === 'configs' && mayGet && {
      Data: () => scrolling(lazy('data', () => import('./data.js'), (module) => module.data(row))),
    }),
    Overview: () => scrolling(overview(row, list, own)),
    ...('desired' in row && hasVariables(row) && { Variables: () => scrolling(appVariables(row)) }),
    ...('desired' in row && hasDomains(row) && { Domains: () => scrolling(appDomains(row)) }),
    ...(runs && may('get', pod, 'log') && {
      Logs: () => lazy('logs', () => import('./logs.js'), (module) => module.logs(row)),
    }),
    ...(runs && mayEnter(row, pod) && {
      Terminal: () => lazy('terminal', () => import('./terminal.js'), (module) => module.terminal(row)),
    }),
    ...(runs && { Graphs: () => scrolling(lazy('graphs', () => import('./graphs.js'), (module) => module.podGraphs(row))) }),
    ...(list === 'nodes' && { Graphs: () => graphs([{ node: name }]) }),
    ...(list === 'hosts' && { Graphs: () => graphs(hosts) }),
    Events: () => scrolling(events(row)),
    ...(mayGet && { YAML: () => lazy('yaml', () => import('./yaml.js'), (module) => module.yaml(row)) }),
  };
}
