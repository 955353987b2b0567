// Why something is not fine: the sentence, and the evidence for it.

import { isAdministrator } from '../api/admin.js';
import { request, textOf } from '../api/http.js';
import { may, objectOf, pathOf } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { bytes, count, cores } from '../core/format.js';
import { load } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { linkWith } from '../core/route.js';
import { actionButton } from '../parts/dialog.js';
import { icon } from '../parts/icons.js';
import { ago, awaited, failure, nodeLink, none, prose, refLink } from '../parts/pieces.js';
import { silenceButton } from '../setup/silences.js';
import { missingVolumes } from '../views/deleted-volumes.js';
import { undo } from './actions.js';
import { events } from './events.js';
import { facts, labelTags, mono, table } from './frame.js';
import { withoutColours } from './log-buffer.js';
import { recover } from './node.js';
import { changeImage, stackOfApp } from './settings.js';

/** @import { View } from '../core/html.js' */
/** @import { Amount, Evidence, Ref, Row } from '../api/types.js' */

const NODES_MAX = 20;
const LAST_LINES = 12;

/** @param {Row} row */
export function cause(row) {
  if (!row.cause) return '';
  const { evidence } = row;
  const pod = { kind: 'Pod', namespace: row.namespace, name: evidence?.pod ?? row.name };
  const lostNode = row.verdict === 'Node lost' && row.kind === 'PersistentVolumeClaim' && 'node' in row && row.node;
  const shows = {
    fit: () => html`${missingVolumes(pod)}${fit(row, pod)}`,
    log: () => lastLines(pod, evidence),
    image: () => image(row),
    events: () => events(evidence?.pod ? pod : row, true),
    moved: () => moved(row),
    pods: () => (row.kind === 'Service' ? selector(row) : ''),
    yaml: () => html`<div class="buttons">${yamlLink(row, 'Open the YAML')}</div>`,
  };
  return html`<section class="why ${row.state}" aria-label="Cause">
    <header>${icon(row.state)}<p>${prose(row.cause)}</p><small>${ago(row.since)}</small></header>
    <div class="evidence">${evidence && row.kind !== 'Stack' ? shows[evidence.show]?.() : ''}</div>
    <footer>${lostNode && isAdministrator() ? actionButton(recover(lostNode)) : ''}${silenceButton(row)}</footer></section>`;
}

/** @param {Ref} ref @param {string} words */
const yamlLink = (ref, words) =>
  (may('update', ref) ? html`<a class="button" href=${linkWith({ tab: 'yaml' })}>${words}</a>` : '');

/** @param {Amount} amount @param {(value: number) => string} format */
const free = ({ capacity, requested }, format) =>
  html`<span class="unbroken">${format(Math.max(0, capacity - requested))} <span class="quiet">of ${format(capacity)}</span></span>`;

/** @param {Row} row @param {Ref} pod */
function fit(row, pod) {
  const { rows, total, error } = rowsOf('fit', 'fit', { of: pod, limit: NODES_MAX });
  if (!total) return failure(error);
  const cells = rows.map((node) =>
    [nodeLink(node.name), free(node.cpu, cores), free(node.memory, bytes), html`<span title=${node.cause}>${node.fitsIf ? node.status : (node.cause ?? node.status)}</span>`,
      node.fitsIf ?? none]);
  return html`${table(['Node', 'CPU free', 'Memory free', 'Why not', 'Fits if'], cells)}
    ${total > rows.length ? html`<p class="note">and ${count(total - rows.length, 'other node')}</p>` : ''}
    <div class="buttons">${yamlLink(row, 'Edit requirements')}</div>`;
}

/** @param {Ref} pod @param {Evidence | undefined} evidence */
function lastLines(pod, evidence) {
  if (!may('get', pod, 'log')) return '';
  const [container, previous] = [evidence?.container ?? '', evidence?.previous ? 'true' : ''];
  const query = new URLSearchParams({ tailLines: String(LAST_LINES), limitBytes: '4000000', container });
  if (previous) query.set('previous', previous);
  const path = `${pathOf(pod)}/log?${query}`;
  const { value, error } = load(path, async (signal) => (await textOf(await request(path, { signal })))
    .trimEnd().split(/\r?\n/).map((line) => cut(withoutColours(line), 500)).join('\n'), 10_000);
  if (value === undefined) return awaited(error);
  return html`<p class="label">Recent logs from ${container || pod.name}${previous ? ' before it exited' : ''}</p>
    <pre>${value || 'No log output.'}</pre>
    <div class="buttons"><a class="button" href=${linkWith({ tab: 'logs', pod: pod.name, container, previous })}>Full log</a></div>`;
}

/** @param {Row} row */
function image(row) {
  const app = 'desired' in row ? row : undefined;
  const back = app?.undo && may('patch', row) && !stackOfApp(app).open ? undo(app, app.undo) : undefined;
  const change = app && changeImage(app);
  return html`${facts([['Now', mono(app?.images.join(', '))], ['Before', mono(app?.undo?.images.join(', '))]])}
    <div class="buttons">${back && actionButton({ ...back, label: back.title }, 'primary')}
      ${change ? actionButton({ ...change, label: 'Change the image' }) : yamlLink(row, 'Change the image')}</div>`;
}

/** The pods that have a new node are in the node's timeline. @param {Row} node @returns {View} */
function moved(node) {
  const waiting = rowsOf('moves', 'moves', { of: node, limit: 50 }).rows.filter((move) => !move.to);
  return waiting.length ? html`<p class="label">Pods that wait for another node</p><p class="tags">${waiting.map(refLink)}</p>` : '';
}

/** @param {Row} service */
const selector = (service) => facts([['Pod selector', labelTags(objectOf(service).value?.spec.selector)]]);
