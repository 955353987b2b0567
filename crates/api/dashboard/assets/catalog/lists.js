// The Catalog, in Consul's words: services, nodes, checks, keys, and sessions with their locks.

import { askConsul, consul, consulAllows, useToken } from '../api/consul.js';
import { hasStatus } from '../api/http.js';
import { keep, load } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { linkOpen, linkTo, linkWith, route } from '../core/route.js';
import { actionButton, close, show } from '../parts/dialog.js';
import { grid } from '../parts/grid.js';
import { icon } from '../parts/icons.js';
import { command, empty, none, tabs } from '../parts/pieces.js';
import { isFiltered, listQuery, matcher, noMatch, toolbar, whole, worstFirst } from '../parts/toolbar.js';
import { name, status } from '../views/columns.js';
import { newKey, remove } from './key.js';
import * as rows from './rows.js';

/** @import { View } from '../core/html.js' */
/** @import { Rows } from '../api/live.js' */
/** @import { Column } from '../parts/grid.js' */
/** @import { CatalogList, CatalogRow } from './rows.js' */

/** @param {string} title @param {number} at @param {number} grow @param {number} rank @param {string} [style] @returns {Column<CatalogRow>} */
const text = (title, at, grow, rank, style = '') => ({
  title, width: 130, grow, rank, sort: `${at}`,
  cell: ({ texts }) => (texts[at] ? html`<span class=${style}>${cut(texts[at], 300)}</span>` : none),
});

/** @type {Column<CatalogRow>} */
const keyName = {
  title: 'Key', width: 190, grow: 2, sort: 'name', isLink: true,
  cell: (row) => html`<span class="quiet">${icon(row.isFolder ? 'folder' : 'key')}</span>
    <b>${cut(row.name.slice(route.params.folder?.length), 300)}</b>
    ${row.lock && html`<span class="tag">${icon('lock')}locked</span>`}`,
};

/** @type {Record<string, {title: string, list: () => CatalogList, columns: Column<CatalogRow>[], lesson: string[]}>} */
const SECTIONS = {
  services: {
    title: 'Services', list: rows.services,
    columns: [name('Service', (row) => html`<b>${cut(row.title ?? row.name, 300)}</b>`), { ...status, title: 'Instances' }, text('Source', 0, 1, 2, 'quiet'), text('Tags', 1, 3, 1)],
    lesson: ['No services found', 'The cluster’s Services appear here automatically. To register another service, run:',
      'curl -X PUT -d \'{"Name":"db","Port":5432}\' 127.0.0.1:8500/v1/agent/service/register'],
  },
  nodes: {
    title: 'Nodes', list: rows.nodes,
    columns: [name('Node'), status, text('Address', 0, 2, 1, 'mono'), text('Checks', 1, 2, 2)],
    lesson: ['No nodes found', 'To list them, run:', 'consul catalog nodes'],
  },
  checks: {
    title: 'Checks', list: rows.checks,
    columns: [name('Service or node'), status, text('Check', 0, 2, 1), text('Node', 1, 1, 3), text('Output', 2, 4, 2, 'mono')],
    lesson: ['No checks found', 'To list them, run:', 'curl 127.0.0.1:8500/v1/health/state/any'],
  },
  keys: {
    title: 'Keys', list: rows.keys,
    columns: [keyName, text('Value', 0, 3, 1, 'mono quiet')],
    lesson: ['No keys here', 'Keys hold settings that apps can watch. To create your first key, run:', 'pontoon kv put app/color blue'],
  },
  locks: {
    title: 'Locks', list: rows.locks,
    columns: [name('Session', (row) => html`<b>${cut(row.texts[0], 200) || row.id}</b>`), text('Holds', 1, 4, 1, 'mono'), text('Node', 2, 1, 2), text('TTL', 3, 1, 3)],
    lesson: ['No sessions', 'A session holds locks while its owner is running. To run a command with a lock:', 'pontoon lock jobs/backup sleep 600'],
  },
};

export function catalog() {
  const section = Object.hasOwn(SECTIONS, route.section) ? route.section : 'services';
  const { title, list, columns, lesson } = SECTIONS[section];
  const isKeys = section === 'keys';
  const links = Object.entries(SECTIONS).map(([its, { title }]) =>
    ({ title, link: linkTo(its === 'services' ? 'catalog' : `catalog/${its}`), isCurrent: its === section }));
  const token = html`<button class="plain" aria-label="Token" @click=${() => show('Token', tokenForm)}>
    ${icon('lock')}<span class="desktop">${consul.token ? 'Token in use' : 'Token'}</span></button>`;
  const top = html`<div class="top">${tabs('Lists', links)}${token}</div>`;
  if (!consulAllows(isKeys || section === 'locks' ? 'readKeys' : 'read')) {
    return html`${top}${empty('You don’t have access to this page', 'To browse the catalog with a Consul token, open port 8500 on any node.')}`;
  }
  const { rows: all, error } = list();
  const result = { ...selected(section, all), error: error && !(all && hasStatus(error, 0)) ? error.message : undefined };
  const more = isKeys && consulAllows('writeKeys') ? keyButtons(route.params.folder ?? '') : '';
  return html`${top}${toolbar(title.toLowerCase(), result, more, { failing: 'critical', fine: 'passing' })}
    ${isKeys ? folders() : ''}
    ${grid({
      id: `catalog-${section}`, label: title, columns, rows: () => (result.error ? { ...result, total: 0 } : result),
      link: isKeys ? (row) => (row.isFolder ? linkWith({ folder: row.name, q: '' }) : linkOpen(row)) : undefined,
      empty: () => (isFiltered() ? noMatch() : nothing(title, lesson)),
    })}`;
}

/** Consul leaves out what a token may not read, and doesn't say so. @param {string} title @param {string[]} lesson */
function nothing(title, lesson) {
  const { value: hasAcls } = load('consul ACLs', async (signal) =>
    (await askConsul('acl/token/self', { signal, accept: [401, 403] })).status !== 401, 60_000);
  if (!hasAcls) return hasAcls === undefined ? '' : empty(lesson[0], lesson[1], command(lesson[2]));
  return empty(`No ${title.toLowerCase()} are visible ${consul.token ? 'with this token' : 'without a token'}`,
    'Consul’s ACLs are on, and hide whatever you may not read. Choose Token to enter a token with more permissions.');
}

/** @param {string} folder */
function keyButtons(folder) {
  const [own, ...inside] = rows.keysBelow(folder).entries.value ?? [];
  return html`${own?.Key === folder && !inside.length ? actionButton(remove(own)) : ''}${actionButton(newKey(folder))}`;
}

/** Filters and sorts as the manager does for its lists. @param {string} section @param {CatalogRow[] | undefined} all */
function selected(section, all) {
  const query = listQuery();
  const asked = JSON.stringify([query, route.params.folder]);
  const memo = keep(`selected ${section} ${asked}`, () => ({ all: /** @type {unknown} */ (undefined), result: whole(/** @type {CatalogRow[]} */ ([])) }));
  if (!all || memo.all === all) return memo.result;
  const matches = matcher(query.filter);
  const found = all.filter((row) => matches([row.name, row.status, ...row.texts].join(' ')));
  /** @type {Rows<CatalogRow>['counts']} */
  const counts = {};
  for (const { state } of found) counts[state] = (counts[state] ?? 0) + 1;
  const field = (/** @type {CatalogRow} */ row) => (query.sort === 'status' ? row.status : (row.texts[Number(query.sort)] ?? row.name));
  const byField = (/** @type {CatalogRow} */ a, /** @type {CatalogRow} */ b) => (field(a) < field(b) ? -1 : +(field(a) > field(b)));
  const sorted = found.filter((row) => !query.state || row.state === query.state)
    .sort((a, b) => (query.sort ? 0 : worstFirst(a, b) || +!a.isFolder - +!b.isFolder) || byField(a, b) * (query.descending ? -1 : 1));
  return Object.assign(memo, { all, result: { ...whole(sorted, asked), counts } }).result;
}

function folders() {
  const parts = route.params.folder?.match(/[^/]*\//g) ?? [];
  if (!parts.length) return '';
  return html`<nav class="folders" aria-label="Folders"><a href=${linkWith({ folder: '' })}>All keys</a>${parts.map((part, at) =>
    html`${icon('right')}<a href=${linkWith({ folder: parts.slice(0, at + 1).join('') })}>${cut(part, 100)}</a>`)}</nav>`;
}

/** @returns {View} */
function tokenForm() {
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    useToken(String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get('token')).trim());
    close();
  };
  return html`<form @submit=${submit}><h2>Consul token</h2>
    <p>The token is sent with catalog requests until you close this tab. Leave it empty to browse without a token.</p>
    <label class="entry">Secret<input name="token" type="password" autocomplete="off" pattern="[ -~]*" autofocus></label>
    <footer><button type="button" @click=${close}>Cancel</button><button class="primary">Use</button></footer></form>`;
}
