// Scale, restart, roll back and delete, each with the command that does the same.

import { hasStatus, request, requestJson } from '../api/http.js';
import { inNamespace, kubectl, may, patch, pathOf, resourceOf } from '../api/kube.js';
import { argumentOf } from '../api/stacks.js';
import { count, quote, shortImage } from '../core/format.js';
import { load } from '../core/frame.js';
import { html, valueOf } from '../core/html.js';
import { CLOSED, go, linkWith, refText, route } from '../core/route.js';
import { actionButton } from '../parts/dialog.js';
import { awaited, fullName, kindWord, nameOf } from '../parts/pieces.js';
import { withPlan } from '../stack/change.js';
import { editAction } from './edit.js';
import { nodeButtons } from './node.js';
import { changeImage, stackOfApp } from './settings.js';
import { removeVolumes } from './volume-actions.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { Lists, Ref, Row } from '../api/types.js' */
/** @typedef {Lists['apps']} App */
/** What is deleted with an object, from POST /ui/removal. @typedef {{uid?: string, parts: {kind: string, uid: string}[], keepsIngress: boolean, isInStack: boolean}} Removal */

const SCALABLE = ['Deployment', 'StatefulSet', 'ReplicaSet', 'ReplicationController'];
const RESTARTABLE = ['Deployment', 'StatefulSet', 'DaemonSet'];
const NAMES_MAX = 100;

/** @type {Record<string, string>} */
const CONSEQUENCES = {
  Pod: 'The containers stop. A pod that belongs to an app is replaced.',
  ...Object.fromEntries([...SCALABLE, 'DaemonSet', 'Job', 'CronJob'].map((kind) => [kind, 'All pods stop. Volumes are kept.'])),
};

/** Docker's clients know no namespaces, so its name there begins with any but `default`. @param {App} app */
const dockerName = ({ namespace, swarm }) => quote(`${namespace === 'default' ? '' : `${namespace}_`}${swarm?.service}`);

/** @param {Row} row */
export function buttonsFor(row) {
  if ('availability' in row) return nodeButtons(row);
  const isApp = 'desired' in row;
  return [
    isApp && SCALABLE.includes(row.kind) && scale(row),
    isApp && changeImage(row),
    isApp && RESTARTABLE.includes(row.kind) && row.desired > 0 && restart(row),
    isApp && row.undo && may('patch', row) && !stackOfApp(row).open && undo(row, row.undo),
    may('delete', row) && remove([row]),
  ].map((action) => (action ? actionButton(action) : ''));
}

/** @param {App} app @returns {Action | undefined} */
function scale(app) {
  let replicas = app.desired;
  const { swarm, autoscale } = app;
  const { open, waits } = stackOfApp(app);
  if (waits) return undefined;
  const service = open?.mayEdit && !autoscale && open.service;
  const form = {
    label: 'Scale',
    title: `Scale ${nameOf(app)}`,
    body: () => html`<label class="entry">Replicas<input type="number" min="0" max="100000" required autofocus
      value=${app.desired} @focus=${(/** @type {Event} */ event) => /** @type {HTMLInputElement} */ (event.target).select()}
      @input=${(/** @type {Event} */ event) => (replicas = Number(valueOf(event)))}></label>
      ${autoscale && html`<p>An autoscaler keeps this between ${autoscale.min} and ${autoscale.max}, and will change it again.</p>`}
      ${open && !service ? html`<p class="note">The next deploy of ${open.name} may revert this change.</p>` : ''}`,
  };
  if (open && service) {
    return withPlan(open, {
      ...form,
      command: () => `pontoon scale ${quote(service)}=${replicas} --stack ${argumentOf(open)}`,
      edit: () => ({ adjust: { scale: { [service]: replicas } } }),
      done: () => `Scaling ${nameOf(app)} to ${count(replicas, 'replica')}`,
    });
  }
  if (!may('patch', app, 'scale')) return undefined;
  return {
    ...form,
    command: () => (swarm ? `docker service scale ${dockerName(app)}=${replicas}` : `${kubectl('scale', app)} --replicas ${replicas}`),
    async run() {
      await patch(`${pathOf(app)}/scale`, { spec: { replicas } });
      return `Scaled ${nameOf(app)} to ${count(replicas, 'replica')}`;
    },
  };
}

/** @param {App} app @returns {Action | undefined} */
function restart(app) {
  const { open, waits } = stackOfApp(app);
  if (waits) return undefined;
  const form = {
    label: 'Restart',
    title: `Restart ${nameOf(app)}`,
    body: () => html`<p>All ${app.swarm ? 'replicas' : 'pods'} will be replaced, just like during an update.</p>`,
    done: () => `Restarting ${nameOf(app)}`,
  };
  const service = open?.mayEdit && open.service;
  if (open && service) {
    const command = () => `pontoon restart ${quote(service)} --stack ${argumentOf(open)}`;
    return withPlan(open, { ...form, command, edit: () => ({ adjust: { restart: [service] } }) });
  }
  if (!may('patch', app)) return undefined;
  const at = new Date().toISOString();
  return editAction(app, {
    ...form,
    command: () => (app.swarm ? `docker service update --force ${dockerName(app)}` : kubectl('rollout restart', app)),
    edit: () => ({ change: { form: { restart: { at } } } }),
  });
}

/** @param {App} app @param {NonNullable<App['undo']>} to @returns {Action} */
export function undo(app, { replicaSet, revision, images }) {
  const target = images.join() === app.images.join() ? `revision ${revision}` : images.map(shortImage).join(', ');
  return editAction(app, {
    label: 'Roll back', title: `Roll back ${nameOf(app)} to ${target}`, needsReview: true,
    body: () => html`<p>All ${app.swarm ? 'replicas' : 'pods'} will use the template from revision ${revision}.</p>`,
    command: () => `${kubectl('rollout undo', app)} --to-revision ${revision}`,
    edit: () => ({ change: { form: { rollBack: { replicaSet } } } }),
    done: () => `Rolling back ${nameOf(app)} to ${target}`,
  });
}

/** @param {Ref[]} refs */
function removeCommand(refs) {
  const namespaces = [...new Set(refs.map((ref) => ref.namespace))];
  const names = (/** @type {string} */ namespace) =>
    refs.flatMap((ref) => (ref.namespace === namespace ? quote(`${ref.kind.toLowerCase()}/${ref.name}`) : [])).join(' ');
  return namespaces.map((namespace) => `kubectl delete ${names(namespace)}${inNamespace(namespace)}`).join('\n');
}

/** @param {Ref[]} refs @returns {Promise<Removal[]>} */
function planRemoval(refs) {
  const json = refs.map((ref) => ({ group: resourceOf(ref)[0], resource: resourceOf(ref)[1], namespace: ref.namespace, name: ref.name }));
  return requestJson('/ui/removal', { method: 'POST', json });
}

/** The UID keeps a second attempt from deleting an object that was created again. @param {Ref} ref @param {string} uid */
async function deleteOnce(ref, uid) {
  try {
    await request(pathOf(ref), { method: 'DELETE', json: { propagationPolicy: 'Background', preconditions: { uid } }, accept: [404] });
  } catch (error) {
    if (!hasStatus(error, 409) || (await planRemoval([ref]))[0].uid === uid) throw error;
  }
}

/** @param {Ref} ref @param {Removal} [plan] */
const partsOf = ({ namespace, name }, plan) => plan?.parts.map((part) => ({ ...part, namespace, name })) ?? [];

/** @param {Ref} ref @param {Removal} [plan] */
const removalLine = (ref, plan) => html`<li>${fullName(ref)}
  <small>${kindWord(ref)}${plan?.parts.length ? `, with its ${plan.parts.map(({ kind }) => kind).join(' and ')}` : ''}${plan?.keepsIngress ? '; the Ingress of the same name is kept' : ''}</small></li>`;

/** @param {Ref[]} refs @param {() => void} [done] @returns {Action} */
export function remove(refs, done) {
  if (refs[0].kind === 'PersistentVolumeClaim') return removeVolumes(refs, done);
  const what = refs.length > 1 ? count(refs.length, refs.every((ref) => ref.kind === 'Pod') ? 'pod' : 'app') : nameOf(refs[0]);
  /** @type {Removal[] | undefined} */
  let plans;
  return {
    label: 'Delete',
    title: `Delete ${what}?`,
    isDangerous: true,
    body() {
      const loaded = plans ? undefined : load('removal', () => planRemoval(refs));
      plans ??= loaded?.value;
      return html`<p>${refs[0].plural ? 'Any objects it owns are also deleted.' : CONSEQUENCES[refs[0].kind]} This cannot be undone.</p>
        <ul class="names">${refs.slice(0, NAMES_MAX).map((ref, at) => removalLine(ref, plans?.[at]))}
        ${refs.length > NAMES_MAX ? html`<li>and ${refs.length - NAMES_MAX} more</li>` : ''}</ul>
        ${plans?.some((plan) => plan.isInStack) ? html`<p>The next deploy recreates a stack’s service, unless you also remove it from the Compose file.</p>` : ''}
        ${plans ? '' : awaited(loaded?.error)}`;
    },
    command: () => removeCommand(refs.flatMap((ref, at) => [...partsOf(ref, plans?.[at]), ref])),
    isBlocked: () => !plans,
    async run() {
      for (const [at, plan] of plans?.entries() ?? []) {
        for (const part of partsOf(refs[at], plan)) await deleteOnce(part, part.uid);
        if (plan.uid) await deleteOnce(refs[at], plan.uid);
      }
      done?.();
      if (refs.some((ref) => refText(ref) === route.params.open)) go(linkWith(CLOSED));
      return `Deleted ${what}`;
    },
  };
}
