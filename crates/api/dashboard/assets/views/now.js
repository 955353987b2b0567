// The start page: the problems with their causes, the user's apps, what has changed, and the cluster's load.

import { checkRow, criticalChecks } from '../api/consul.js';
import { requestJson } from '../api/http.js';
import { link, rowsOf } from '../api/live.js';
import { access } from '../api/session.js';
import { silenceOf } from '../api/silences.js';
import { bytes, count, number, percent, quote, rounded } from '../core/format.js';
import { lazy, load, loading } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkTo, route } from '../core/route.js';
import { rowHeight } from '../core/settings.js';
import { backupsOfCluster } from '../parts/backups.js';
import { grid } from '../parts/grid.js';
import { icon, shape } from '../parts/icons.js';
import { ago, command, empty, failure, fullName, kindWord, prose, statusOf } from '../parts/pieces.js';
import { sparkline } from '../parts/sparkline.js';
import { whole, worstFirst } from '../parts/toolbar.js';
import { appList, readApps } from './app-list.js';
import { changesOf, timeline } from './changes.js';
import { cards, CARDS_MAX } from './nodes.js';

/** @import { Column } from '../parts/grid.js' */
/** @import { Amount, Cluster, Common, History } from '../api/types.js' */

const PROBLEMS_MAX = 100;

/** @type {Column<Common>[]} */
const COLUMNS = [
  {
    title: 'Problem', width: 420, grow: 1, isLink: true,
    cell: (row) => html`${shape(row.state)}<span class="problem">
      <span>${fullName(row)} <span class="status ${row.state}">${statusOf(row)}</span>
        ${silenceOf(row) && html`<span class="tag">Silenced</span>`}</span>
      <span class="cause" title=${row.cause}>${prose(row.cause ?? '')}</span></span>`,
  },
  { title: 'Kind', width: 124, rank: 2, isNumber: true, cell: (row) => html`<span class="quiet">${kindWord(row)}</span>` },
  { title: 'Since', width: 92, rank: 1, isNumber: true, cell: (row) => html`<span class="quiet since">${ago(row.since)}${icon('right')}</span>` },
];

/** Then a cause has two lines; the style sheet has the same width. */
const isNarrow = () => (document.getElementById('view')?.clientWidth || innerWidth) < 480;

export function now() {
  const { cluster } = link;
  const namespace = route.params.ns;
  const problems = rowsOf('problems', 'problems', { namespace, limit: PROBLEMS_MAX });
  const apps = readApps();
  const changes = changesOf();
  const checks = namespace ? [] : criticalChecks();
  if (!cluster || !problems.asked) return loading;
  if (problems.error) return html`<div class="body">${failure(problems.error)}</div>`;
  // Everybody whom the issuer knows can sign in.
  if (!cluster.nodes && !cluster.namespaces.length && !problems.total) {
    return empty('You don’t have access to anything here', 'Ask an administrator for a role. For example, this lets you deploy in the default namespace:',
      command(`kubectl create rolebinding NAME --clusterrole pontoon:deployer --user ${quote(access.session?.user ?? '')}`));
  }
  const total = problems.total + checks.length;
  const rows = [...problems.rows, ...checks.slice(0, PROBLEMS_MAX).map(checkRow)].sort(worstFirst);
  return html`<div class="now" tabindex="-1">
    <section class="problems" aria-labelledby="problems-title">
      <h2 id="problems-title" aria-live="polite">${total ? count(total, 'problem') : 'No problems'}</h2>
      ${grid({
        id: 'problems', label: 'Problems', columns: COLUMNS, rowsMax: 10, height: isNarrow() ? 74 : rowHeight() + 24,
        rows: () => whole(rows, problems.asked), empty: () => calm(apps),
      })}
      ${total > rows.length ? html`<p class="note">Showing the ${rows.length} most severe problems.
        <a href=${linkTo('apps')}>Apps</a> and <a href=${linkTo('nodes')}>Nodes</a> show the rest.</p>` : ''}
    </section>
    ${apps.apps.length || apps.isEmpty ? html`<section class="apps" aria-labelledby="apps-title">
      <h2 id="apps-title">Apps</h2>
      ${apps.isEmpty ? lazy('teach', () => import('./teach.js'), (module) => module.teach('apps')) : appList(apps)}
      ${cluster.backups && !namespace ? backupsOfCluster(cluster.backups) : ''}
    </section>` : ''}
    <section class="changes" aria-labelledby="changes-title">
      <h2 id="changes-title">Changed in the last hour</h2>${timeline(changes, true)}
      <p class="note"><a href=${linkTo('past/changes')}>All changes</a></p>
    </section>
    <section class="cluster" aria-labelledby="cluster-title">
      <h2 id="cluster-title">Cluster</h2>${tiles(cluster)}
      ${cluster.nodes && cluster.nodes.total <= CARDS_MAX ? cards(rowsOf('cards', 'nodes', { sort: 'name', limit: CARDS_MAX }).rows) : ''}
    </section>
  </div>`;
}

/** A failing route isn't always a problem, for example on a quiet site. @param {ReturnType<typeof readApps>} list */
function calm({ apps }) {
  const failing = new Set(apps.map(({ traffic }) => traffic).filter((traffic) => traffic?.failingRoute)).size;
  if (failing) return html`<p class="calm">${icon('warning')}${count(failing, 'app')} had a failing route in the last hour.</p>`;
  return html`<p class="calm">${icon('fine')}Nothing needs your attention${route.params.ns ? ` in ${route.params.ns}` : ''}.</p>`;
}

/** @param {Cluster} cluster */
function tiles({ nodes, pods, cpu, memory, managers }) {
  const read = (/** @type {AbortSignal} */ signal) =>
    /** @type {Promise<History>} */ (requestJson('/ui/history', { signal }));
  const history = cpu && load('cluster history', read, 15_000).value;
  const leader = managers.find((manager) => manager.isLeader);
  const missing = pods.total - pods.ready;
  return html`<div class="tiles">
    ${nodes && readiness('Nodes', linkTo('nodes'), nodes,
      `${count(managers.length, 'manager')}, ${leader ? `leader ${leader.name}` : 'no leader'}`)}
    ${readiness('Pods', linkTo('apps/pods'), pods, missing ? `${number(missing)} not ready` : pods.total ? 'all ready' : 'none yet')}
    ${cpu && usage('CPU', cpu, `${rounded(cpu.capacity)} cores`, history?.series.cpu)}
    ${memory && usage('Memory', memory, bytes(memory.capacity), history?.series.memory)}
  </div>`;
}

/** @param {string} title @param {string} to @param {{ready: number, total: number}} sum @param {string} note */
const readiness = (title, to, { ready, total }, note) => html`<a class="tile" href=${to}>
  <span class="label">${title}</span>
  <span class="figure">${number(ready)}<small> of ${number(total)} ready</small></span>
  <small>${note}</small></a>`;

/** @param {string} title @param {Amount} amount @param {string} all @param {(number | null)[]} [series] */
const usage = (title, { capacity, requested, used }, all, series) => html`<a class="tile"
  href=${linkTo('nodes', { open: 'Cluster//' })}>
  <span class="label">${title}</span>
  <span class="figure">${used === undefined ? '–' : percent(used, capacity)}<small> used</small></span>
  <small>${percent(requested, capacity)} of ${all} requested</small>${sparkline(series ?? [])}</a>`;
