// Nodes: up to 12 as cards with their pods, up to 200 as rows, and more as a strip for each zone.

import { isAdministrator } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { link, rowsOf } from '../api/live.js';
import { bytes, count, number, percent } from '../core/format.js';
import { load, loading } from '../core/frame.js';
import { html, repeat, svg } from '../core/html.js';
import { linkOpen, linkTo as linkToView, linkWith, refText, route, set } from '../core/route.js';
import { grid } from '../parts/grid.js';
import { icon, mark } from '../parts/icons.js';
import { command, empty, failure, meter, nameOf, none, prose, statusOf, toggle } from '../parts/pieces.js';
import { listQuery, noMatch, STATES, toolbar, whole } from '../parts/toolbar.js';
import { handshake, linkTo, tunnel, tunnelLine, way } from '../parts/tunnel.js';
import { COLUMNS } from './columns.js';

/** @import { View } from '../core/html.js' */
/** @import { Rows } from '../api/live.js' */
/** @import { Amount, Disks, Lists, State } from '../api/types.js' */

export const CARDS_MAX = 12;
/** A card with more pods than this has squares without names. */
const NAMED_PODS_MAX = 24;
const ROWS_MAX = 200;
const STRIP_COLUMNS = 125;

export function nodes() {
  if (!link.cluster) return loading;
  if (!link.cluster.nodes) {
    return empty('You don’t have access to nodes', 'An administrator can add a role that reads them:',
      command('kubectl create clusterrole node-reader --verb get,list,watch --resource nodes'));
  }
  const { total } = link.cluster.nodes;
  const forms = total <= CARDS_MAX ? ['cards', 'rows'] : total <= ROWS_MAX ? ['rows', 'strips'] : ['strips', 'rows'];
  const form = forms.find((known) => known === route.params.as) ?? forms[0];
  /** @type {Rows<Lists['nodes']>} */
  let result = whole([]);
  const rows = (/** @type {{offset?: number, limit?: number, sort?: string}} */ window) =>
    (result = rowsOf('list', 'nodes', { ...listQuery(), ...window }));
  const body = form === 'cards'
    ? map(rows({ sort: 'name', limit: CARDS_MAX }), total)
    : grid({ id: 'list-nodes', label: 'Nodes', columns: columns(), rows, empty: noMatch });
  const switcher = html`<a class="button plain" href=${linkOpen({ kind: 'Cluster', namespace: '', name: '' })}>Graphs</a>
    <div class="segments" role="group" aria-label="Form">${forms.map((known) =>
      toggle(html`<span class="capital">${known}</span>`, known === form, () => set({ as: known })))}</div>
    ${isAdministrator() ? html`<a class="button" href=${linkToView('setup/nodes')}>Add a node</a>` : ''}`;
  return html`${toolbar('nodes', result, switcher)}${form === 'strips' ? strips() : ''}${body}`;
}

/** With one for the tunnel, if it is on. @returns {typeof COLUMNS.nodes} */
function columns() {
  const all = tunnel();
  if (!all) return COLUMNS.nodes;
  const cell = (/** @type {Lists['nodes']} */ { name }) => {
    const path = linkTo(all, name);
    return path ? html`<span title="Last handshake: ${handshake(path)}">${way(path)}</span>` : none;
  };
  return COLUMNS.nodes.toSpliced(-2, 0, { title: `Tunnel from ${all.from}`, width: 170, grow: 1, rank: 4, cell });
}

/** @param {string} title @param {Amount} amount @param {string} all */
export const gauge = (title, amount, all) => html`<div class="gauge"><span>${title} <small>${all}</small></span>
  <small>${amount.used === undefined ? '' : html`<b>${percent(amount.used, amount.capacity)}</b> used · `}${percent(amount.requested, amount.capacity)} requested</small>
  ${meter(amount)}</div>`;

/** @param {{cpu: Amount, memory: Amount}} row */
export const gauges = ({ cpu, memory }) =>
  html`${gauge('CPU', cpu, count(+cpu.capacity.toFixed(1), 'core'))}${gauge('Memory', memory, bytes(memory.capacity))}`;

/** The disk with a node's images, logs and volumes. @param {string} node */
export function disk(node) {
  const { value = {} } = load('disks', (signal) => /** @type {Promise<Disks>} */ (requestJson('/ui/disks', { signal })), 30_000);
  if (!Object.hasOwn(value, node)) return '';
  const { capacity, used } = value[node];
  return html`<div class="gauge"><span>Disk <small>${bytes(capacity)}</small></span>
    <small><b>${percent(used, capacity)}</b> used · ${bytes(Math.max(0, capacity - used))} free</small>
    <span class="meter ${used > 0.85 * capacity ? 'warning' : ''}" .style=${`--requested:0;--used:${percent(used, capacity)}`}></span></div>`;
}

/** @param {Lists['nodes'][]} nodes @param {View} [last] */
export function cards(nodes, last) {
  const pods = rowsOf('squares', 'pods', { namespace: route.params.ns }).rows.toSorted((a, b) => (a.id < b.id ? -1 : 1));
  return html`<div class="cards">
    ${repeat(nodes, (node) => node.id, (node) => card(node, pods.filter((pod) => pod.node === node.name)))}${last}</div>`;
}

/** @param {Rows<Lists['nodes']>} list @param {number} total */
function map(list, total) {
  if (!list.total) return list.asked ? failure(list.error) || noMatch() : loading;
  return html`<div class="scroll">${cards(list.rows, advice(total))}
    <p class="legend"><span>Pods:</span>${STATES.map((state) => html`<span><span class="pod ${state}">${icon(state)}</span>${state}</span>`)}</p>
  </div>`;
}

/** @param {Lists['nodes']} node @param {Lists['pods'][]} pods */
function card(node, pods) {
  const square = (/** @type {Lists['pods']} */ pod) => {
    const label = `${pod.namespace}/${nameOf(pod)}: ${statusOf(pod)}`;
    return html`<a class="pod ${pod.state}" href=${linkOpen(pod)} tabindex="-1" title=${label} aria-label=${label}>
      ${pod.state === 'fine' ? '' : icon(pod.state)}${pods.length > NAMED_PODS_MAX ? '' : html`<span>${nameOf(pod.app)}</span>`}</a>`;
  };
  return html`<article class="card ${node.state} ${refText(node) === route.params.open ? 'open' : ''}" aria-label=${node.name}>
    <header><h2><a class="name" href=${linkOpen(node)}>${node.name}</a></h2><span class="tag">${node.role}</span>
      ${mark(node.state, statusOf(node))}</header>
    <small>${[node.address, node.zone, count(node.pods, 'pod')].filter(Boolean).join(' · ')}</small>
    ${tunnelLine(node.name)}
    ${node.cause && html`<p>${prose(node.cause)}</p>`}
    ${gauges(node)}${disk(node.name)}
    <div class="pods">${repeat(pods, (pod) => pod.id, square)}
      ${node.pods > pods.length && !route.params.ns ? html`<small>and ${number(node.pods - pods.length)} more</small>` : ''}</div>
  </article>`;
}

/** How a cluster grows until it survives the loss of a node. @param {number} total @returns {View} */
function advice(total) {
  const managers = link.cluster?.managers.length;
  if (total > 1 && managers !== 2) return '';
  const [title, text] = total === 1
    ? ['Add a node', 'Run this on your server to get the join command and token for another server.']
    : ['Add a third manager', 'With two managers, you lose quorum if either fails. Three managers can survive one failure.'];
  return html`<article class="card advice"><h2>${title}</h2><p>${text}</p>${command('pontoon join-token manager')}</article>`;
}

function strips() {
  const { rows } = rowsOf('zones', 'zones', { sort: 'name', limit: 50 });
  return html`<div class="strips" tabindex="0" role="group" aria-label="Zones">${rows.map((zone) => html`<div class="strip">
    <div><a class="name" href=${linkWith({ q: zone.name })}><b>${zone.name || 'No zone'}</b></a>
      <small>${count(zone.cells.length, 'node')}</small>${mark(zone.state, zone.status)}</div>
    ${cells(zone.cells)}<div>${gauges(zone)}</div></div>`)}</div>`;
}

/** A dashed line for each run of nodes in one state, so that 5,000 are five elements. @param {string} letters */
function cells(letters) {
  /** @type {Record<string, State>} */
  const states = { f: 'failing', w: 'warning', p: 'pending', u: 'unknown', '.': 'fine' };
  const runs = [...letters.matchAll(/(.)\1*/g)].map(({ 0: run, 1: letter, index }) => {
    let path = '';
    for (let at = index; at < index + run.length;) {
      const column = at % STRIP_COLUMNS;
      const length = Math.min(STRIP_COLUMNS - column, index + run.length - at);
      path += `M${column * 6} ${Math.floor(at / STRIP_COLUMNS) * 6 + 3}h${length * 6 - 1}`;
      at += length;
    }
    return { state: states[letter], length: run.length, path };
  });
  return html`<svg role="img" aria-label=${runs.map((run) => `${run.length} ${run.state}`).join(', ')}
    viewBox="0 0 ${STRIP_COLUMNS * 6} ${Math.ceil(letters.length / STRIP_COLUMNS) * 6}">
    ${runs.map(({ state, path }) => svg`<path class=${state} d=${path}/>`)}</svg>`;
}
