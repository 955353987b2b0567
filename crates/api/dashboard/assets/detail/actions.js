// Scale, restart, roll back, cordon and delete, each with the command that does the same.

import { hasStatus, request, requestJson } from '../api/http.js';
import { inNamespace, kubectl, may, patch, pathOf } from '../api/kube.js';
import { argumentOf, deployChange } from '../api/stacks.js';
import { count, quote, shortImage } from '../core/format.js';
import { html, valueOf } from '../core/html.js';
import { CLOSED, go, linkWith, refText, route } from '../core/route.js';
import { actionButton } from '../parts/dialog.js';
import { fullName, kindWord, nameOf } from '../parts/pieces.js';
import { withPlan } from '../stack/change.js';
import { changeImage, stackOfApp } from './settings.js';
import { removeVolumes } from './volume-actions.js';

/** @import { KubeObject } from '../api/kube.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Lists, Ref, Row } from '../api/types.js' */
/** @typedef {Lists['apps']} App */

const SCALABLE = ['Deployment', 'StatefulSet', 'ReplicaSet', 'ReplicationController'];
const RESTARTABLE = ['Deployment', 'StatefulSet', 'DaemonSet'];
const NAMES_MAX = 100;

/** @type {Record<string, string>} */
const CONSEQUENCES = {
  Pod: 'The containers stop. A pod that belongs to an app is replaced.',
  ...Object.fromEntries([...SCALABLE, 'DaemonSet', 'Job', 'CronJob'].map((kind) => [kind, 'All pods stop. Services and volumes are kept.'])),
};

/** Docker's clients know no namespaces, so its name there begins with any but `default`. @param {App} app */
const dockerName = ({ namespace, swarm }) => quote(`${namespace === 'default' ? '' : `${namespace}_`}${swarm?.service}`);

/** @param {Row} row */
export function buttonsFor(row) {
  const mayPatch = may('patch', row);
  if ('cordoned' in row) return mayPatch ? actionButton(cordon(row)) : '';
  const isApp = 'desired' in row;
  return [
    isApp && SCALABLE.includes(row.kind) && may('patch', row, 'scale') && scale(row),
    isApp && changeImage(row),
    isApp && RESTARTABLE.includes(row.kind) && mayPatch && restart(row),
    isApp && row.undo && mayPatch && !stackOfApp(row).open && undo(row, row.undo),
    may('delete', row) && remove([row]),
  ].map((action) => (action ? actionButton(action) : ''));
}

/** @param {App} app @returns {Action | undefined} */
function scale(app) {
  let replicas = app.desired;
  const { swarm, autoscale } = app;
  const { open, waits } = stackOfApp(app);
  if (waits) return undefined;
  // Scaling the stack would discard a failed version's settings.
  const hasFailed = ['Failed', 'RolledBack'].includes(open?.stack.status?.phase ?? '');
  const service = open?.mayEdit && !autoscale && !hasFailed && open.service;
  const form = {
    label: 'Scale',
    title: `Scale ${nameOf(app)}`,
    body: () => html`<label class="entry">Replicas<input type="number" min="0" max="100000" required autofocus
      value=${app.desired} @focus=${(/** @type {Event} */ event) => /** @type {HTMLInputElement} */ (event.target).select()}
      @input=${(/** @type {Event} */ event) => (replicas = Number(valueOf(event)))}></label>
      ${autoscale && html`<p>An autoscaler keeps this between ${autoscale.min} and ${autoscale.max}, and will change it again.</p>`}
      ${open && !service ? html`<p class="note">The next deploy of ${open.name} may revert this change. To keep it, use <code>pontoon scale</code>.</p>` : ''}`,
  };
  if (open && service) {
    return withPlan(open, {
      ...form,
      command: () => `pontoon scale ${quote(service)}=${replicas} --stack ${argumentOf(open)}`,
      inputs: () => ({ replicas }),
      write: (options) => deployChange(open, () => {}, { ...options, adjustment: { scale: { [service]: replicas } } }),
      done: () => `Scaling ${nameOf(app)} to ${count(replicas, 'replica')}`,
    });
  }
  return {
    ...form,
    command: () => (swarm ? `docker service scale ${dockerName(app)}=${replicas}` : `${kubectl('scale', app)} --replicas ${replicas}`),
    async run() {
      await patch(`${pathOf(app)}/scale`, { spec: { replicas } });
      return `Scaled ${nameOf(app)} to ${count(replicas, 'replica')}`;
    },
  };
}

/** @param {App} app @returns {Action} */
const restart = (app) => ({
  label: 'Restart',
  title: `Restart ${nameOf(app)}`,
  body: () => html`<p>All ${app.swarm ? 'replicas' : 'pods'} will be replaced, just like during an update.</p>`,
  command: () => (app.swarm ? `docker service update --force ${dockerName(app)}` : kubectl('rollout restart', app)),
  async run() {
    const annotations = { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString().replace(/\.\d+/, '') };
    await patch(pathOf(app), { spec: { template: { metadata: { annotations } } } });
    return `Restarting ${nameOf(app)}`;
  },
});

/** @param {App} app @param {NonNullable<App['undo']>} to @returns {Action} */
export function undo(app, { replicaSet, revision, images }) {
  const target = images.join() === app.images.join() ? `revision ${revision}` : images.map(shortImage).join(', ');
  return {
    label: 'Roll back',
    title: `Roll back ${nameOf(app)} to ${target}`,
    body: () => html`<p>All ${app.swarm ? 'replicas' : 'pods'} will use the template from revision ${revision}.</p>`,
    command: () => `${kubectl('rollout undo', app)} --to-revision ${revision}`,
    async run() {
      /** @type {KubeObject} */
      const { spec: { template } } = await requestJson(pathOf({ kind: 'ReplicaSet', namespace: app.namespace, name: replicaSet }));
      delete template.metadata.labels['pod-template-hash'];
      await patch(pathOf(app), [{ op: 'replace', path: '/spec/template', value: template }]);
      return `Rolling back ${nameOf(app)} to ${target}`;
    },
  };
}

/** @param {Lists['nodes']} node @returns {Action} */
function cordon(node) {
  const label = node.cordoned ? 'Uncordon' : 'Cordon';
  return {
    label,
    title: `${label} ${node.name}`,
    body: () => (node.cordoned ? html`<p>The node will accept new pods again.</p>`
      : html`<p>The node will stop accepting new pods. Existing pods keep running. To move them, run <code>pontoon node drain ${node.name}</code>.</p>`),
    command: () => `kubectl ${label.toLowerCase()} ${quote(node.name)}`,
    async run() {
      await patch(pathOf(node), { spec: { unschedulable: node.cordoned ? null : true } });
      return `${label}ed ${node.name}`;
    },
  };
}

/** @param {Ref[]} refs */
function removeCommand(refs) {
  const namespaces = [...new Set(refs.map((ref) => ref.namespace))];
  const names = (/** @type {string} */ namespace) =>
    refs.flatMap((ref) => (ref.namespace === namespace ? quote(`${ref.kind.toLowerCase()}/${ref.name}`) : [])).join(' ');
  return namespaces.map((namespace) => `kubectl delete ${names(namespace)}${inNamespace(namespace)}`).join('\n');
}

/** @param {Ref[]} refs @param {() => void} [done] @returns {Action} */
export function remove(refs, done) {
  if (refs[0].kind === 'PersistentVolumeClaim') return removeVolumes(refs, done);
  const what = refs.length > 1 ? count(refs.length, refs.every((ref) => ref.kind === 'Pod') ? 'pod' : 'app') : nameOf(refs[0]);
  // A second try after an error must not delete what has been made anew.
  const left = new Set(refs);
  return {
    label: 'Delete',
    title: `Delete ${what}?`,
    isDangerous: true,
    body: () => html`<p>${refs[0].plural ? 'Any objects it owns are also deleted.' : CONSEQUENCES[refs[0].kind]} This cannot be undone.</p>
      <ul class="names">${refs.slice(0, NAMES_MAX).map((ref) => html`<li>${fullName(ref)} <small>${kindWord(ref)}</small></li>`)}
      ${refs.length > NAMES_MAX ? html`<li>and ${refs.length - NAMES_MAX} more</li>` : ''}</ul>`,
    command: () => removeCommand(refs),
    async run() {
      for (const ref of left) {
        await request(`${pathOf(ref)}?propagationPolicy=Background`, { method: 'DELETE' })
          .catch((error) => hasStatus(error, 404) || Promise.reject(error));
        left.delete(ref);
      }
      done?.();
      if (refs.some((ref) => refText(ref) === route.params.open)) go(linkWith(CLOSED));
      return `Deleted ${what}`;
    },
  };
}
