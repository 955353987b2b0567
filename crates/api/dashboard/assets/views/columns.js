// The columns of the cluster's lists.

import { age, bytes, coreShare, duration, now, number, percent, shortImage } from '../core/format.js';
import { html } from '../core/html.js';
import { backupOf } from '../parts/backups.js';
import { commitLabel } from '../parts/commit.js';
import { mark, shape } from '../parts/icons.js';
import { ago, fullName, kindWord, meter, nameOf, none, statusOf } from '../parts/pieces.js';

/** @import { Column } from '../parts/grid.js' */
/** @import { Amount, Common, Lists } from '../api/types.js' */

/** @param {string} title @param {(row: any) => import('../core/html.js').View} [words] @returns {Column<Common>} */
export const name = (title, words = fullName) => ({
  title, width: 190, grow: 3, sort: 'name', isLink: true,
  cell: (row) => html`${shape(row.state)}<span title=${row.name}>${words(row)}</span>`,
});

/** @type {Column<Common>} */
export const status = {
  title: 'Status', width: 108, grow: 1, sort: 'status',
  cell: (row) => html`<span class="status ${row.state}" title=${row.cause ?? row.status}>${statusOf(row)}</span>`,
};

/** @type {Column<Common>} */
export const created = { title: 'Age', width: 72, rank: 4, sort: 'created', isNumber: true, cell: (row) => ago(row.created) };

/** @param {string[]} items @param {string} [style] */
export const several = (items, style = '') =>
  (items.length ? html`<span class=${style} title=${items.join('\n')}>${items.slice(0, 20).join(', ')}</span>` : none);

/** @param {number | undefined} value @param {(value: number) => string} format */
const metric = (value, format) => (value === undefined ? none : format(value));

/** @param {Amount} amount */
const load = ({ capacity, requested }) => html`<span class="load">${meter({ capacity, requested })}<span>${percent(requested, capacity)}</span></span>`;

/** @param {Lists['hosts']} row */
export function certificate({ certificate }) {
  if (!certificate) return none;
  const { issuer, expires } = certificate;
  if (!expires) return issuer;
  if (expires < now()) return mark('failing', `Expired, ${issuer}`);
  return html`${duration(expires - now())} left<span class="quiet" title=${issuer}>, ${issuer}</span>`;
}

/** A host's routes. Those of an app's own sites have the app in place of the generated Service. @param {Lists['hosts']} row */
export function routesOf({ backends, apps, title }) {
  const routes = title && apps?.length === 1 ? backends.map((route) => route.replace(/→ [^:]+/, () => `→ ${nameOf(apps[0])}`)) : backends;
  return routes.map((route) => route.replace(/^\/ → /, ''));
}

/** Without the data that a restore or a move has replaced. @param {Lists['volumes']} volume */
export const realCopies = (volume) => volume.copies.filter((copy) => !copy.former);

/** @type {{[L in 'apps' | 'stacks' | 'pods' | 'nodes' | 'hosts' | 'volumes' | 'services' | 'networks' | 'configs']: Column<Lists[L]>[]}} */
export const COLUMNS = {
  apps: [
    name('App'),
    { ...status, width: 130, grow: 2 },
    { title: 'Kind', width: 128, rank: 2, sort: 'kind', cell: (row) => html`<span class="quiet">${kindWord(row)}</span>` },
    { title: 'Stack', width: 96, rank: 6, cell: (row) => row.swarm?.stack ?? none },
    { title: 'Version', width: 160, grow: 3, rank: 1, cell: (row) => (row.commit ? commitLabel(row.commit) : several(row.images.map(shortImage), 'mono')) },
    { title: 'Hosts', width: 160, grow: 2, rank: 5, cell: (row) => several(row.hosts) },
    created,
  ],
  stacks: [
    name('Stack'),
    { ...status, width: 150 },
    { title: 'Services', width: 84, rank: 2, isNumber: true, cell: (row) => `${row.ready}/${row.apps}` },
    { title: 'Addresses', width: 180, grow: 3, rank: 1, cell: (row) => several(row.urls) },
    { title: 'Commit', width: 180, grow: 3, rank: 3, cell: ({ release }) => (release?.commit ? commitLabel(release.commit) : none) },
    { title: 'Repository', width: 160, grow: 2, rank: 5, cell: (row) => several(row.repository ? [row.repository] : [], 'mono') },
    { title: 'Deployment', width: 104, rank: 3, isNumber: true, cell: (row) => row.current || none },
    created,
  ],
  pods: [
    { ...name('Pod'), width: 240 },
    { ...status, width: 136 },
    { title: 'Ready', width: 64, rank: 6, sort: 'ready', isNumber: true, cell: (row) => `${row.ready}/${row.containers.length}` },
    {
      title: 'Restarts', width: 88, rank: 2, sort: 'restarts', isNumber: true,
      cell: (row) => html`<span class=${row.restarts ? '' : 'quiet'}
        title=${row.restarted && `Last ${age(row.restarted)} ago`}>${number(row.restarts)}</span>`,
    },
    { title: 'CPU', width: 72, rank: 3, isNumber: true, cell: (row) => html`<span title="Of one core">${metric(row.cpu, coreShare)}</span>` },
    {
      title: 'Memory', width: 92, rank: 3, isNumber: true,
      cell: (row) => html`<span title=${row.memoryLimit && `Limit ${bytes(row.memoryLimit)}`}>${metric(row.memory, bytes)}</span>`,
    },
    { title: 'Node', width: 80, grow: 1, rank: 1, sort: 'node', cell: (row) => row.node ?? none },
    { title: 'IP', width: 124, rank: 7, sort: 'ip', cell: (row) => several(row.ip ? [row.ip] : [], 'mono') },
    created,
  ],
  nodes: [
    { ...name('Node'), width: 140, grow: 2 },
    status,
    { title: 'Role', width: 88, rank: 3, sort: 'role', cell: (row) => row.role },
    { title: 'Zone', width: 88, rank: 6, sort: 'zone', cell: (row) => row.zone ?? none },
    { title: 'Pods', width: 64, rank: 1, sort: 'pods', isNumber: true, cell: (row) => number(row.pods) },
    { title: 'CPU requested', width: 150, grow: 1, rank: 2, sort: 'cpu', cell: (row) => load(row.cpu) },
    { title: 'Memory requested', width: 150, grow: 1, rank: 2, sort: 'memory', cell: (row) => load(row.memory) },
    { title: 'Address', width: 132, rank: 5, sort: 'address', cell: (row) => several(row.address ? [row.address] : [], 'mono') },
    { title: 'Version', width: 170, grow: 1, rank: 7, sort: 'version', cell: (row) => row.version ?? none },
    created,
  ],
  hosts: [
    { ...name('Host', (row) => html`<b>${row.host || '*'}</b>`), sort: 'host' },
    { ...status, width: 150 },
    { title: 'Routes to', width: 180, grow: 3, rank: 2, cell: (row) => several(routesOf(row)) },
    { title: 'Certificate', width: 180, grow: 2, rank: 1, cell: certificate },
    { title: 'Namespace', width: 120, grow: 1, rank: 5, sort: 'name', cell: (row) => row.namespace },
    created,
  ],
  volumes: [
    name('Volume'),
    status,
    { title: 'Size', width: 88, rank: 1, sort: 'size', isNumber: true, cell: (row) => metric(row.size, bytes) },
    { title: 'Node', width: 80, grow: 1, rank: 2, sort: 'node', cell: (row) => row.node ?? none },
    {
      title: 'Copies', width: 160, grow: 2, rank: 2,
      cell: (row) => several([
        ...(row.replicas ?? []).filter(({ writer }) => !writer)
          .map(({ node, state, progress }) => `${node} (${state}${progress === undefined ? '' : ` ${progress}%`})`),
        ...realCopies(row).map(({ node, at }) => (at ? `${node} (${age(at)} old)` : node)),
      ]),
    },
    { title: 'Backup', width: 100, grow: 1, rank: 3, cell: ({ backup }) => backupOf(backup) },
    { title: 'Used by', width: 120, grow: 2, rank: 5, cell: (row) => several(row.apps.map(nameOf)) },
    created,
  ],
  services: [
    name('Service'),
    status,
    { title: 'Endpoints', width: 96, rank: 3, sort: 'ready', isNumber: true, cell: (row) => number(row.ready) },
    { title: 'Addresses', width: 140, grow: 2, rank: 2, cell: (row) => several(row.addresses, 'mono') },
    { title: 'Ports', width: 130, grow: 2, rank: 1, cell: (row) => several(row.ports, 'mono') },
    { title: 'Apps', width: 120, grow: 2, rank: 5, cell: (row) => several(row.apps.map(nameOf)) },
    created,
  ],
  networks: [
    name('Network'),
    status,
    { title: 'Subnet', width: 150, grow: 2, rank: 1, sort: 'subnet', cell: (row) => several(row.subnet ? [row.subnet] : [], 'mono') },
    { title: 'Outbound', width: 120, rank: 3, cell: (row) => (row.internal ? 'none: internal' : 'yes') },
    { title: 'Members', width: 92, rank: 2, sort: 'members', isNumber: true, cell: (row) => number(row.members) },
    created,
  ],
  configs: [
    name('Name'),
    { title: 'Kind', width: 112, sort: 'kind', cell: (row) => html`<span class="quiet" title=${row.type}>${row.kind}</span>` },
    { title: 'Keys', width: 150, grow: 2, rank: 1, cell: (row) => several(row.keys, 'mono') },
    created,
  ],
};
