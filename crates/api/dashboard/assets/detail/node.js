// Drain, resume, recover and remove a node, with the requests of `pontoon node`.

import { adminPath, isAdministrator, polled, work } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { may, patch, pathOf } from '../api/kube.js';
import { age, count, quote, seconds } from '../core/format.js';
import { load } from '../core/frame.js';
import { html } from '../core/html.js';
import { CLOSED, go, linkWith } from '../core/route.js';
import { actionButton } from '../parts/dialog.js';
import { tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, caution, failure, prose } from '../parts/pieces.js';
import { note, section, table, tags } from './frame.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Lists } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @typedef {{pods: string[], unmanaged: string[], volumes: string[], pinned: {service: string, paths: string[]}[]}} DrainPlan */
/** @typedef {{namespace: string, name: string, source?: {kind: string, time: string}, recoveredOn?: string, problem?: string, warning?: string}} LostVolume */

/** A preview isn't refreshed, so it can't change after the user has read it. */
const PREVIEW_MS = 3_600_000;

/** @param {string} node @param {string} action @param {Record<string, string>} [params] */
const nodePath = (node, action, params) => adminPath(`nodes/${encodeURIComponent(node)}${action && `/${action}`}`, params);
const mayDrain = () => may('create', { kind: 'Pod', namespace: '', name: '' }, 'eviction');

/** @param {Lists['nodes']} node */
export function nodeButtons(node) {
  const { name, availability } = node;
  const mayPatch = may('patch', node);
  const isLost = node.evidence?.show === 'moved';
  return [
    isLost && isAdministrator() && recover(name),
    !isLost && mayPatch && ['Active', 'Cordoned'].includes(availability) && mayDrain() && drain(name),
    !isLost && mayPatch && availability === 'Active' && cordon(node),
    mayPatch && availability !== 'Active' && !(isLost && availability === 'OutOfService') && resume(name),
    isAdministrator() && remove(name),
  ].map((action) => (action ? actionButton(action) : ''));
}

/** The node's running or failed drain or recovery. The leader runs them, so any tab can watch. @param {Lists['nodes']} node */
export function nodeProgress(node) {
  if (!['Cordoned', 'OutOfService'].includes(node.availability) || !may('patch', node) || !mayDrain()) return '';
  /** @type {Loaded<{operations: {title: string, state: string, detail: string, submitted: string}[]}>} */
  const { value } = polled(nodePath(node.name, 'operations'), 2000);
  const last = value?.operations.at(-1);
  if (!last || last.state === 'finished') return '';
  const started = `${last.title}, started ${age(seconds(last.submitted))} ago`;
  return last.state === 'failed' ? section('Failed', html`<p>${started}</p>${failure(last.detail)}`)
    : section('In progress', html`<p>${mark('pending', started)}</p><p class="long" role="status">${last.detail}</p>`);
}

/** @param {string} node @returns {Action} */
function drain(node) {
  /** @type {DrainPlan | undefined} */
  let plan;
  return {
    label: 'Drain', title: `Drain ${node}?`, isDangerous: true, isBlocked: () => !plan,
    body() {
      const loaded = /** @type {Loaded<DrainPlan>} */ (polled(nodePath(node, 'drain'), PREVIEW_MS));
      plan = loaded.value;
      if (!plan) return awaited(loaded.error);
      const { pods, unmanaged, volumes, pinned } = plan;
      return html`<p>This evicts ${count(pods.length, 'pod')} from ${node}, and keeps new pods off it.</p>${tags(pods)}
        ${unmanaged.length ? caution(`these pods are deleted, and nothing replaces them: ${unmanaged.join(', ')}`) : ''}
        ${volumes.length ? caution(`these volumes stay on the node, so their apps are down until you resume it: ${volumes.join(', ')}`) : ''}
        ${pinned.map(({ service, paths }) => caution(`the service ${service} stores data in ${paths.join(', ')}, so it’s down until you resume the node`))}
        ${note('The drain continues if you close this tab. Resume cancels it.')}`;
    },
    command: () => `pontoon node drain ${quote(node)}`,
    async run(report) {
      /** @type {{drained: boolean}} */
      const { drained } = await work(nodePath(node, 'drain'), undefined, report);
      return drained ? `Drained ${node}` : `The drain of ${node} was canceled`;
    },
  };
}

/** @param {Lists['nodes']} node @returns {Action} */
const cordon = (node) => ({
  label: 'Cordon', title: `Cordon ${node.name}`,
  body: () => html`<p>The node will stop accepting new pods. Existing pods keep running until you drain it.</p>`,
  command: () => `kubectl cordon ${quote(node.name)}`,
  async run() {
    await patch(pathOf(node), { spec: { unschedulable: true } });
    return `Cordoned ${node.name}`;
  },
});

/** @param {string} node @returns {Action} */
const resume = (node) => ({
  label: 'Resume', title: `Resume ${node}`,
  body: () => html`<p>The node will accept pods again.</p>`,
  command: () => `pontoon node activate ${quote(node)}`,
  async run() {
    /** @type {{wasOff: boolean, formerVolumes: string[]}} */
    const { wasOff, formerVolumes } = await requestJson(nodePath(node, 'activate'), { method: 'POST' });
    const title = `${node} takes pods again`;
    return wasOff ? { title, view: html`<p>Volumes that were recovered on other nodes stay there. This node keeps their old data
      as snapshots for 7 days. They appear within a few minutes of its return.</p>${tags(formerVolumes)}` } : title;
  },
});

/** @param {LostVolume[]} volumes */
const lostVolumes = (volumes) => (!volumes.length ? note('The node has no data to recover.')
  : table(['Volume', 'Data'], volumes.map(({ namespace, name, source, recoveredOn, problem, warning }) => [
    html`<b class="long">${namespace}/${name}</b>`,
    html`${source && !problem ? `${recoveredOn ? `Recovered on ${recoveredOn}` : 'Restored'} from a ${source.kind}, ${age(seconds(source.time))} old` : ''}
      ${problem && html`${mark('failing', 'Can’t be recovered')}<small class="long">${prose(problem)}</small>`}${caution(warning)}`])));

/** @param {string} node @returns {Action} */
export function recover(node) {
  const values = { isOff: '' };
  /** @type {{volumes: LostVolume[]} | undefined} */
  let plan;
  return {
    label: 'Recover', title: `Recover the data of ${node}?`, isDangerous: true, isBlocked: () => !plan || !values.isOff,
    body() {
      const loaded = load(`recovery of ${node}`, () => work(nodePath(node, 'recover', { dryRun: 'true' }), undefined, () => {}), PREVIEW_MS);
      plan = loaded.value;
      return html`<p>This takes ${node} out of service, and restores its data on the other nodes. Anything written
        after the times below is missing from the restored data.</p>${plan ? lostVolumes(plan.volumes) : awaited(loaded.error)}
        ${tick('The server is powered off, and no longer runs anything', values, 'isOff')}`;
    },
    command: () => `pontoon node recover ${quote(node)} --node-is-off`,
    async run(report) {
      /** @type {{volumes: LostVolume[]}} */
      const { volumes } = await work(nodePath(node, 'recover', { nodeIsOff: 'true' }), undefined, report);
      return {
        title: volumes.some(({ problem }) => problem) ? `Some data of ${node} was not recovered` : `Recovered ${node}`,
        view: html`${lostVolumes(volumes)}<p>The node is out of service. If it comes back, press Resume. Otherwise, press Remove.</p>`,
      };
    },
  };
}

/** @param {string} node @returns {Action} */
function remove(node) {
  const values = { force: '' };
  /** @type {{consequence?: string, risks?: string[]} | undefined} */
  let check;
  return {
    label: 'Remove', title: `Remove ${node} from the cluster?`, isDangerous: true,
    isBlocked: () => !check || (Boolean(check.risks) && !values.force),
    body() {
      const loaded = /** @type {Loaded<typeof check>} */ (polled(nodePath(node, 'removal', { force: 'true' })));
      check = loaded.error ? undefined : loaded.value;
      return html`<p>This removes the node and its labels. It needs a new join token to come back.</p>
        ${check ? caution(check.consequence && `afterwards, ${check.consequence}`) : awaited(loaded.error)}
        ${check?.risks && html`${check.risks.map(caution)}${tick('Remove it anyway', values, 'force')}`}`;
    },
    command: () => `pontoon node rm ${quote(node)}${values.force && ' --force'}`,
    async run() {
      await requestJson(nodePath(node, '', { force: values.force }), { method: 'DELETE' });
      go(linkWith(CLOSED));
      return `${node} is no longer in the cluster`;
    },
  };
}
