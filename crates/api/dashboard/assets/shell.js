// What surrounds the views: the bar, warnings about the connection, and the open object.

import { consul, criticalChecks } from './api/consul.js';
import { listOf, may, ownNamespace, stackRef } from './api/kube.js';
import { link, stayLive } from './api/live.js';
import { access } from './api/session.js';
import { age, number, time } from './core/format.js';
import { afterDraw, keep, lazy } from './core/frame.js';
import { html, keyed } from './core/html.js';
import { CLOSED, isCatalogOnly, linkTo, opened, refText, route, set } from './core/route.js';
import { dialog, isWritable } from './parts/dialog.js';
import { icon } from './parts/icons.js';
import { choice, notice, prose } from './parts/pieces.js';
import { apps } from './views/apps.js';
import { door, LOGO, sessionEnded } from './views/door.js';
import { nodes } from './views/nodes.js';
import { now } from './views/now.js';
import { openAccount, openDeploy, openSearch } from './views/overlays.js';

/** @import { View } from './core/html.js' */

const catalog = () => lazy('catalog', () => import('./catalog/lists.js'), (module) => module.catalog());
/** @type {Record<string, [string, () => View]>} */
export const VIEWS = {
  now: ['Now', now],
  apps: ['Apps', apps],
  nodes: ['Nodes', nodes],
  catalog: ['Catalog', catalog],
  // The path /ui/history is that of the graphs' data.
  past: ['History', () => lazy('history', () => import('./history/history.js'), (module) => module.history())],
  setup: ['Setup', () => lazy('setup', () => import('./setup/setup.js'), (module) => module.setup())],
};

export function page() {
  if (!isCatalogOnly && (!access.session || access.offer)) return door();
  if (!isCatalogOnly && !access.isSignedOut) stayLive();
  const [title, view] = VIEWS[route.view];
  const problems = isCatalogOnly ? 0 : (link.cluster?.problems ?? 0) + criticalChecks().length;
  const ref = opened();
  document.title = [problems ? `(${problems})` : '', ref?.name.slice(0, 80) || title, '· Pontoon'].join(' ').trim();
  return html`${bar(problems)}
    <main class="${ref ? 'split' : ''} ${ref && route.params.wide ? 'widened' : ''} ${link.isCutOff ? 'stale' : ''}">
      <h1 class="unseen">${title}</h1>${warning()}
      <div class="view" id="view">${keyed(route.view, view())}</div>
      ${ref && keyed(refText(ref), aside(ref))}
    </main>
    ${dialog()}${access.isSignedOut ? sessionEnded() : ''}
    <div class="notice" role="status">${notice.text && html`<p>${notice.text}</p>`}</div>`;
}

/** @param {import('./api/types.js').Ref} ref */
function aside(ref) {
  keep(`focus ${refText(ref)}`, (signal) => {
    const before = /** @type {HTMLElement | null} */ (document.activeElement);
    afterDraw(() => document.getElementById('detail')?.focus());
    signal.addEventListener('abort', () => {
      if (opened() || document.activeElement !== document.body) return;
      const list = /** @type {HTMLElement | null} */ (document.querySelector('#view .grid'));
      (before?.isConnected && before !== document.body ? before : list)?.focus();
    });
  });
  // An action can remove its own button, as Drain does, before or after its dialog closes.
  if (document.activeElement?.closest('#detail') || document.querySelector('dialog')) {
    afterDraw(() => {
      if (document.activeElement === document.body) document.getElementById('detail')?.focus({ preventScroll: true });
    });
  }
  const content = !isCatalogOnly && (listOf(ref.kind) || ref.kind === 'Cluster')
    ? lazy('detail', () => import('./detail/detail.js'), (module) => module.detail(ref))
    : lazy('catalog detail', () => import('./catalog/detail.js'), (module) => module.detail(ref));
  return html`<section id="detail" class="detail" tabindex="-1" aria-label="Details">${content}</section>`;
}

function mayDeploy() {
  if (isCatalogOnly) return false;
  const namespace = ownNamespace();
  return may('create', stackRef({ namespace })) || may('patch', { kind: 'Deployment', namespace, name: '' });
}

/** @param {number} problems */
function bar(problems) {
  const { ns = '' } = route.params;
  const known = new Set([...(link.cluster?.namespaces ?? []), ns].filter(Boolean));
  const namespaces = [['', 'All namespaces'], ...[...known].map((name) => [name])];
  const views = Object.entries(VIEWS).filter(([view]) => !isCatalogOnly || view === 'catalog');
  return html`<header class="bar">
    <a class="brand" href=${linkTo('now')}><img src=${LOGO} alt="Pontoon"><span aria-hidden="true">Pontoon</span></a>
    <nav aria-label="Views">${views.map(([view, [title]]) => html`<a href=${linkTo(view)}
      aria-current=${view === route.view ? 'page' : undefined}>${title}${view === 'now' && problems
      ? html` <span class="badge" title="Problems">${number(problems)}</span>` : ''}</a>`)}</nav>
    ${route.view === 'catalog' ? '' : choice('Namespace', ns, namespaces, (name) => set({ ...CLOSED, ns: name }))}
    <button class="finder" aria-label="Search" aria-keyshortcuts="/ Control+K" @click=${openSearch}>
      ${icon('search')}<span>Search</span><kbd aria-hidden="true"></kbd></button>
    ${mayDeploy() ? html`<button id="deploy" aria-label="Deploy" title="Deploy a template, an image, a file or a repository"
      ?disabled=${!isWritable()} @click=${openDeploy}>${icon('plus')}<span>Deploy</span></button>` : ''}
    ${isCatalogOnly ? '' : pulse()}
    <button class="plain account" aria-label="${access.session?.user ?? 'Your'} settings" @click=${openAccount}>
      ${icon('user')}<span>${access.session?.user}</span></button>
  </header>`;
}

function pulse() {
  const [state, words] = link.isCutOff ? ['failing', 'Disconnected']
    : link.cluster?.noQuorum ? ['warning', 'Read-only'] : link.cluster ? ['fine', 'Live'] : ['pending', 'Connecting'];
  return html`<span class="pulse ${state}" title="Manager ${access.session?.manager}">${words}</span>`;
}

function warning() {
  /** @param {'failing' | 'warning'} state @param {string} title @param {View} text @param {View} [buttons] */
  const banner = (state, title, text, buttons) => html`<div class="banner ${state}">
    ${icon(state)}<p><b role="alert">${title}</b> ${text}</p>${buttons}</div>`;
  const { session } = access;
  if (link.isCutOff && session) {
    const here = (/** @type {string} */ url) =>
      Object.assign(new URL(url, location.href), { pathname: location.pathname, search: location.search }).href;
    const isUp = (/** @type {string} */ name) => link.cluster?.managers.find((m) => m.name === name)?.isUp !== false;
    return banner('failing', `Disconnected from manager ${session.manager}.`,
      `${link.at ? `Showing data from ${time(link.at)}, ${age(link.at)} ago.` : ''} ${link.refusal || 'Trying again.'}`,
      session.others.toSorted((a, b) => +isUp(b.name) - +isUp(a.name))
        .map(({ name, url }) => html`<a class="button" href=${here(url)}>Switch to ${name}</a>`));
  }
  if (isCatalogOnly && consul.lostAt) {
    return banner('failing', 'Disconnected from this node.', `It stopped responding at ${time(consul.lostAt)}. Trying again.`);
  }
  if (!link.cluster?.noQuorum) {
    return link.cluster?.rehearsal ? banner('warning', 'This cluster is a disaster recovery drill;', `${link.cluster.rehearsal}.`) : '';
  }
  const down = link.cluster.managers.filter((manager) => !manager.isUp).map((manager) => manager.name);
  return banner('warning', `No quorum${down.length ? `: ${down.join(' and ')} ${down.length > 1 ? 'are' : 'is'} missing` : ''}.`,
    'You’re seeing this manager’s last known state, and can’t make changes.',
    html`<details><summary>What to do</summary>${prose(link.cluster.noQuorum)}</details>`);
}
