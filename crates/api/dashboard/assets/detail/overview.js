// The first tab of an object: its cause, what belongs to it, and its facts.

import { may, objectOf, stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { age, bytes, date, seconds } from '../core/format.js';
import { cut, html } from '../core/html.js';
import { linkOpen, refText } from '../core/route.js';
import { commitLine } from '../parts/commit.js';
import { hostLink } from '../parts/domains.js';
import { grid } from '../parts/grid.js';
import { mark, shape } from '../parts/icons.js';
import { ago, nameOf, nodeLink, none, refLink, statusOf } from '../parts/pieces.js';
import { changesOf, timeline } from '../views/changes.js';
import { certificate, COLUMNS, name as nameColumn, realCopies, routesOf } from '../views/columns.js';
import { handshake, linkTo, tunnel, way } from '../parts/tunnel.js';
import { disk, gauges } from '../views/nodes.js';
import { autoscaler } from './autoscaler.js';
import { cause } from './cause.js';
import { customParts } from './custom.js';
import { facts, labelTags, mono, section, table, tags } from './frame.js';
import { nodeProgress } from './node.js';
import { paths } from './paths.js';
import { shortPodName } from './pods.js';
import { maskedParts, stackOfApp } from './settings.js';
import { backups, neededBy, nodeOf, snapshots } from './volume.js';

/** @import { View } from '../core/html.js' */
/** @import { KubeObject } from '../api/kube.js' */
/** @import { Lists, Ref, Row } from '../api/types.js' */
/** @typedef {[string, View | undefined][]} Facts */
/** @typedef {{first?: View, facts?: Facts}} Parts */

/** @param {Ref[]} refs */
const links = (refs) => (refs.length ? html`<span class="tags">${refs.map(refLink)}</span>` : undefined);

/** @param {Lists['apps']} app */
function stackLink(app) {
  const { open } = stackOfApp(app);
  return open ? refLink(stackRef(open)) : app.swarm?.stack;
}

/** @type {{[L in keyof Lists]?: (row: Lists[L], object: KubeObject | undefined, own: Lists[L][]) => Parts}} */
const PARTS = {
  apps: (app) => ({
    first: html`${section(app.swarm ? 'Replicas' : 'Pods', pods(app))}${related(app)}`,
    facts: [
      ['Stack', stackLink(app)],
      ['Mode', app.swarm?.mode],
      ['Replicas', app.schedule ? undefined : `${app.ready} ready, ${app.updated} up to date, ${app.desired} desired`],
      ['Autoscaler', autoscaler(app)],
      ['Schedule', mono(app.schedule)],
      ['Commit', commitLine(app.commit)],
      ['Image', mono(app.images.join('\n'))],
      ['Volumes', mono(app.volumes?.join('\n'))],
      ['Data stored on', links((app.volumeNodes ?? []).map((name) => ({ kind: 'Node', namespace: '', name })))],
    ],
  }),
  pods: (pod, object) => ({
    first: object && section('Containers', containers(object)),
    facts: [
      ['App', pod.app.kind === 'Pod' ? undefined : refLink(pod.app)],
      ['Node', nodeLink(pod.node)],
      ['IP', mono(pod.ip)],
      ['Service account', object?.spec.serviceAccountName],
    ],
  }),
  nodes: (node, object) => ({
    first: html`${nodeProgress(node)}<div class="pair">${gauges(node)}${disk(node.name)}</div>${section('Pods', pods(node))}${paths(node.name)}`,
    facts: [
      ['Role', node.role],
      ['Address', mono(node.address)],
      ['Pod range', mono(node.podRange)],
      ...tunnelFacts(node.name),
      ['Zone', node.zone],
      ['Version', node.version],
      ['System', [object?.status.nodeInfo?.osImage, object?.status.nodeInfo?.kernelVersion].filter(Boolean).join(', ')],
      ['Taints', tags(object?.spec.taints?.map((/** @type {Record<string, string>} */ { key, value, effect }) =>
        `${key}${value ? `=${value}` : ''}:${effect}`))],
    ],
  }),
  hosts: (_, __, own) => ({
    first: section('Hosts', table(['Host', 'Status', 'Routes to', 'Certificate'], own.map((host) =>
      [hostLink(host), mark(host.state, statusOf(host)), mono(routesOf(host).join('\n')), certificate(host)]))),
    facts: [['Apps', links([...new Map(own.flatMap((host) => host.apps ?? []).map((app) => [refText(app), app])).values()])]],
  }),
  volumes: (volume) => ({
    first: html`${volume.replicas && section('Replication', table(['Node', 'Role', 'State'], volume.replicas.map(({ node, writer, state, progress }) =>
        [nodeLink(node), writer ? 'writer' : 'mirror', progress === undefined ? state : `${state}, ${progress}%`])))}
      ${backups(volume)}${snapshots(volume)}`,
    facts: [
      ['Node', nodeOf(volume)],
      [volume.docker ? 'Used' : 'Size', volume.size && bytes(volume.size)],
      ['Kind', volume.docker ? 'Named volume' : 'PersistentVolumeClaim'],
      ['Class', volume.class],
      ['Claim', volume.docker ? mono(volume.name) : undefined],
      ['Volume', mono(volume.volume)],
      ['Used by', links(volume.apps)],
      ['Needed by', neededBy(volume)],
    ],
  }),
  services: (service, object) => ({
    facts: [
      ['Type', service.type],
      ['DNS name', mono(`${service.name}.${service.namespace}.svc`)],
      ['Addresses', mono(service.addresses.join('\n'))],
      ['Ports', mono(service.ports.join('\n'))],
      ['Ready endpoints', service.ready],
      ['Selector', labelTags(object?.spec.selector)],
      ['Apps', links(service.apps)],
    ],
  }),
  networks: (network) => ({
    facts: [['Subnet', mono(network.subnet)], ['Members', network.members], ['Internal', network.internal ? 'yes' : 'no']],
  }),
  configs: (config) => ({ facts: [['Type', config.type], ['Keys', tags(config.keys)]] }),
  custom: customParts,
};

/** @param {string} node @returns {[string, import('../core/html.js').View][]} */
function tunnelFacts(node) {
  const all = tunnel();
  const link = linkTo(all, node);
  return all && link ? [[`Tunnel from ${all.from}`, way(link)], ['Last handshake', handshake(link)]] : [];
}

/** @param {Row} row @param {keyof Lists} list @param {Row[]} own All rows of the object. */
export function overview(row, list, own) {
  // A Secret's values are fetched only when its data is open.
  const object = row.kind !== 'Secret' && may('get', row) ? objectOf(row).value : undefined;
  const parts = /** @type {(row: Row, object: KubeObject | undefined, own: Row[]) => Parts} */ (PARTS[list])(row, object, own);
  const changes = list === 'apps' || list === 'nodes' ? changesOf(row) : undefined;
  return html`${cause(row)}${parts.first}
    ${section('Details', facts([
      ...(parts.facts ?? []),
      ['Name in kubectl', nameOf(row) === row.name ? undefined : mono(row.name)],
      ['Created', row.created && `${date(row.created)}, ${age(row.created)} ago`],
      ['Labels', labelTags(object?.metadata.labels)],
    ]))}
    ${changes?.total ? section('Changed in the last hour', timeline(changes, false, row.state === 'failing' ? row.since : undefined)) : ''}`;
}

/** @param {Ref} of */
function pods(of) {
  const isNode = of.kind === 'Node';
  const columns = COLUMNS.pods.slice(1).filter((column) => !isNode || column.title !== 'Node');
  return grid({
    id: 'its-pods', label: 'Related pods', rowsMax: 10,
    columns: [{ ...nameColumn('Pod', isNode ? undefined : (row) => html`<b>${shortPodName(nameOf(row))}</b>`), width: 240 }, ...columns],
    rows: (window) => rowsOf('podWindow', 'pods', { of, ...window }),
    empty: () => html`<p class="note">No pods.</p>`,
  });
}

/** @param {Ref} of */
function related(of) {
  const query = { of, limit: 20 };
  /** @param {Row} row @param {string} kind @param {string} title @param {View} words */
  const entry = (row, kind, title, words) => html`<li><span class="quiet">${kind}</span>${shape(row.state)}
    <a href=${linkOpen(row)}>${title}</a><span class="quiet">${words}</span></li>`;
  const entries = [
    ...rowsOf('itsHosts', 'hosts', query).rows.map((row) => entry(row, 'Host', row.host || '*', row.certificate ? certificate(row) : statusOf(row))),
    // The Service of its own sites is the cluster's business.
    ...rowsOf('itsServices', 'services', query).rows.filter((row) => !/-ingress-[a-z\d]{5}$/.test(row.name)).map((row) => entry(row, 'Service', nameOf(row), [...row.addresses, ...row.ports].join(' · '))),
    ...rowsOf('itsVolumes', 'volumes', query).rows.map((row) => entry(row, 'Volume', row.title ?? row.name,
      [row.size && bytes(row.size), row.node && `on ${row.node}`, realCopies(row).length ? `snapshots on ${realCopies(row).map((copy) => copy.node).join(', ')}` : (row.replicas ? 'replicated' : 'no snapshots on another node')].filter(Boolean).join(' · '))),
  ];
  return entries.length ? section('Connected', html`<ul class="related">${entries}</ul>`) : '';
}

/** @param {KubeObject} pod */
function containers({ spec, status }) {
  const statuses = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
  const amounts = (/** @type {Record<string, string>} */ resources = {}) =>
    Object.entries(resources).map(([name, amount]) => `${name} ${amount}`).join(', ');
  return [...(spec.initContainers ?? []), ...spec.containers].map((container) => {
    const { state = {}, lastState = {}, ready, restartCount } = statuses.find(({ name }) => name === container.name) ?? {};
    const ended = (/** @type {Record<string, string>} */ end) => `${end.reason ?? 'Ended'}, exit code ${end.exitCode}`;
    const words = state.running ? mark(ready ? 'fine' : 'warning', ready ? 'Running' : 'Running, not ready')
      : state.terminated ? mark(state.terminated.exitCode ? 'failing' : 'fine', ended(state.terminated))
        : mark(/BackOff|Err/.test(state.waiting?.reason) ? 'failing' : 'pending', state.waiting?.reason ?? 'Waiting');
    return html`<div class="card"><header><h4>${container.name}</h4>${words}</header>${facts([
      ['Image', mono(container.image)],
      ['Command', mono(maskedParts([...(container.command ?? []), ...(container.args ?? [])].join(' ')))],
      ['Ports', container.ports?.map((/** @type {Record<string, string>} */ port) => `${port.containerPort}/${port.protocol}`).join(', ')],
      ['Requests', amounts(container.resources?.requests) || none],
      ['Limits', amounts(container.resources?.limits)],
      ['Restarts', restartCount || undefined],
      ['Last exit', lastState.terminated && html`${ended(lastState.terminated)} <span class="quiet">${ago(seconds(lastState.terminated.finishedAt), ' ago')}</span>`],
      ['Waiting because', cut(state.waiting?.message ?? '', 1000)],
    ])}</div>`;
  });
}
