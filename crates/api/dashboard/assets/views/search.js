// One search over the cluster's objects, the catalog and the dashboard's own places.

import { consulAllows, watch } from '../api/consul.js';
import { rowsOf } from '../api/live.js';
import { afterDraw, keep, redraw } from '../core/frame.js';
import { html, valueOf } from '../core/html.js';
import { go, isCatalogOnly, linkOpen, linkTo, refText } from '../core/route.js';
import { close } from '../parts/dialog.js';
import { icon, shape } from '../parts/icons.js';
import { fullName, kindWord, statusOf } from '../parts/pieces.js';
import { matcher } from '../parts/toolbar.js';

/** @import { View } from '../core/html.js' */
/** @typedef {{sign: View, name: View, detail: string, kind: string, link: string, logs?: string}} Match */

/** Path, title, and what other products call it. */
const PLACES = [
  ['now', 'Now', 'problems, changes, overview, dashboard'],
  ['apps', 'Apps', 'deployments, Swarm services, jobs, workloads'],
  ['apps/stacks', 'Stacks', 'Compose projects, Git, templates'],
  ['apps/pods', 'Pods', 'tasks, allocations, containers'],
  ['apps/hosts', 'Hosts', 'domains, ingresses, routes, HTTPS certificates'],
  ['apps/services', 'Services', 'ports, load balancers'],
  ['apps/volumes', 'Volumes', 'claims, storage, snapshots'],
  ['apps/networks', 'Networks', 'overlays'],
  ['apps/configs', 'Configs', 'ConfigMaps, Secrets, variables'],
  ['apps/custom', 'Custom', 'custom resources, CRDs, operators'],
  ['nodes', 'Nodes', 'machines, servers, clients, topology'],
  ['catalog', 'Catalog', 'Consul’s services and checks'],
  ['catalog/keys', 'Keys', 'Consul’s key/value store, kv'],
  ['catalog/locks', 'Locks', 'Consul’s sessions'],
  ['past', 'History', 'earlier problems, incidents, changes'],
  ['past/logs', 'Log search', 'old logs, deleted pods'],
  ['past/requests', 'Request search', 'access logs, traffic, errors, slow routes'],
  ['setup', 'Alerts', 'notifications, channels, silences, email, webhooks'],
  ['setup/registries', 'Registries', 'credentials, logins, private images, pull secrets'],
  ['setup/backups', 'Backups', 'S3, restic, schedule'],
  ['setup/users', 'Users', 'invite, roles, kubeconfig'],
  ['setup/nodes', 'Add a node', 'join token, servers'],
];

/** @param {string} text @returns {Match[]} */
function objects(text) {
  if (isCatalogOnly || !text) return [];
  return rowsOf('search', 'search', { filter: text, limit: 20 }).rows.map((row) => ({
    sign: row.list === 'kinds' ? icon('right') : shape(row.state),
    name: fullName(row), detail: row.detail ?? statusOf(row), kind: kindWord(row), link: linkOpen(row),
    logs: ['apps', 'stacks', 'pods'].includes(row.list) ? linkOpen(row, { tab: 'logs' }) : undefined,
  }));
}

/** @param {string} text @returns {Match[]} */
function catalog(text) {
  /** @type {{value?: Record<string, string[]> | null}} */
  const services = consulAllows('read') ? watch('catalog/services') : {};
  /** @type {{value?: string[] | null}} */
  const keys = consulAllows('readKeys') ? watch('kv/?keys') : {};
  const found = (/** @type {string[]} */ names, /** @type {string} */ kind, /** @type {string} */ path) =>
    names.filter(matcher(text)).slice(0, 6).map((name) => {
      const ref = { kind, namespace: '', name };
      return { sign: icon('key'), name: fullName(ref), detail: '', kind: kindWord(ref), link: linkTo(path, { open: refText(ref) }) };
    });
  if (!text) return [];
  return [...found(Object.keys(services.value ?? {}), 'CatalogService', 'catalog'), ...found(keys.value ?? [], 'Key', 'catalog/keys')];
}

/** @param {string} text @returns {Match[]} */
const places = (text) => PLACES
  .filter(([path, ...words]) => (!isCatalogOnly || path.startsWith('catalog')) && matcher(text)(words.join(' ')))
  .map(([path, title, detail]) => ({ sign: icon('right'), name: html`<b>${title}</b>`, detail, kind: 'Go to', link: linkTo(path) }));

export function search() {
  const state = keep('search', () => ({ text: '', cursor: 0 }));
  const text = state.text.trim();
  const matches = [...objects(text), ...places(text), ...catalog(text)];
  const cursor = Math.min(state.cursor, matches.length - 1);
  const choose = (/** @type {string} */ link) => {
    close();
    go(link);
  };
  const onInput = (/** @type {Event} */ event) => {
    Object.assign(state, { text: valueOf(event), cursor: 0 });
    redraw();
  };
  const onKey = (/** @type {KeyboardEvent} */ event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const match = matches[Math.min(state.cursor, matches.length - 1)];
    if (!match || (!step && event.key !== 'Enter')) return;
    event.preventDefault();
    if (!step) return choose((event.shiftKey && match.logs) || match.link);
    state.cursor = (matches.indexOf(match) + step + matches.length) % matches.length;
    afterDraw(() => document.getElementById(`match-${state.cursor}`)?.scrollIntoView({ block: 'nearest' }));
    redraw();
  };
  return html`<label class="query">${icon('search')}<input autofocus role="combobox" aria-label="Search everything"
      aria-expanded=${cursor >= 0} aria-controls="matches" aria-activedescendant=${cursor < 0 ? undefined : `match-${cursor}`}
      placeholder=${isCatalogOnly ? 'A service or a key' : 'A name, image, address, host or key'}
      maxlength="200" spellcheck="false" autocomplete="off" @input=${onInput} @keydown=${onKey}></label>
    <div id="matches" role="listbox" aria-label="Matches" ?hidden=${cursor < 0}>${matches.map((match, at) => html`
      <div id="match-${at}" role="option" aria-selected=${at === cursor} @click=${() => choose(match.link)}>
        ${match.sign}<span>${match.name}</span><span class="quiet">${match.detail}</span><small>${match.kind}</small>
      </div>`)}</div>
    ${cursor < 0 ? html`<p class="note" role="status">Nothing matches.</p>` : ''}
    <footer><span><kbd>↑</kbd><kbd>↓</kbd> choose</span><span><kbd>Enter</kbd> open</span>
      ${matches[cursor]?.logs && html`<span><kbd>Shift Enter</kbd> logs</span>`}<span><kbd>Esc</kbd> close</span></footer>`;
}
