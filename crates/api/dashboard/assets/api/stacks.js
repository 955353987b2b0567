// Stacks and their deployments. The manager makes each change, with the rules of `pontoon stack`.

import { quote } from '../core/format.js';
import { load } from '../core/frame.js';
import { adminPath } from './admin.js';
import { requestJson } from './http.js';
import { inNamespace, listPathOf, pathOf, stackRef } from './kube.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Ref, StackOutline } from './types.js' */
/** @typedef {{namespace: string, name: string}} StackName */
/** @typedef {{hosts?: string[], port?: number, image?: string}} AppSettings */
/**
 * What `kubectl explain stack.spec.version` describes. With `app`, there is no Compose file.
 * @typedef {{files?: Record<string, string>, binaryFiles?: object, directory?: string, composeFiles?: string[],
 *   variables?: Record<string, string>, domains?: Record<string, {service: string, port: number}>,
 *   app?: AppSettings, builds?: Record<string, {image: string}>, commit?: string, message?: string, controls?: {adjustment?: object}, stopped?: boolean,
 *   preview?: object, semantics?: 'swarm' | 'compose', projectVolumes?: object,
 *   origin?: {commit?: {hasUncommittedChanges?: boolean}}}} Version
 */
/** @typedef {{action: 'add' | 'change' | 'remove' | 'run' | 'skip' | 'keep', kind: string, name: string, detail: string, gap: boolean}} PlannedChange */
/** A conflict cannot be accepted. @typedef {{id: string, message: string, isConflict: boolean}} DestructiveChange */
/** @typedef {{files: string[], changes: PlannedChange[], harms: DestructiveChange[], questions?: string[], warnings?: string[], grants?: string[]}} DeploymentPlan */
/**
 * What a change would do. `harms` are those of a commit's last build.
 * @typedef {{plan: DeploymentPlan | null, files?: {path: string, before: string, after: string}[], notes?: string[], harms?: DestructiveChange[], digest: string}} Review
 */
/**
 * Without the digest that was `reviewed`, it is a dry run. A repeated `request` changes nothing. `accepted` has the IDs of destructive changes.
 * @typedef {{request: string, reviewed?: string, accepted?: string[]}} WriteOptions
 */
/** One of those in `crates/api/deploy/src/stack_edits/edit.rs`. @typedef {string | object} StackEdit */
/** @typedef {{url: string, branch?: string, directory?: string, secretName?: string, app?: AppSettings, request?: string, images?: ImageRequest}} GitSource */
/** The tags that a deployment resolves. @typedef {{request?: string, resolveAll?: boolean, services?: string[]}} ImageRequest */
/** @typedef {{schedule: string, timeZone?: string, include?: string[], exclude?: string[]}} UpdateSchedule */
/**
 * @typedef {{version: Version, request?: string, rollbackTo?: number, git?: GitSource, grants?: string[], previews?: {branches?: string[]},
 *   images?: ImageRequest, updates?: UpdateSchedule}} StackSpec
 */
/**
 * @typedef {{request: string, commit: string, isBuilding: boolean, buildError: string, fetchError: string,
 *   needs?: string[], harms?: DestructiveChange[], log: {text: string}}} GitStatus
 */
/**
 * @typedef {{metadata: StackName & {uid?: string, deletionTimestamp?: string, annotations?: Record<string, string | undefined>}, spec: StackSpec,
 *   status?: {latest: number, current: number, phase?: string, git?: GitStatus, drift?: string[],
 *   sleepObstacle?: string, updates?: {nextRun?: string}}}} Stack
 */
/**
 * @typedef {{metadata: {creationTimestamp: string},
 *   spec: {number: number, user: string, rollbackTo?: number, version: Version},
 *   status?: {phase: string, progress: string, cause: string, finishedAt?: string, plan?: DeploymentPlan,
 *   log: {text: string}}}} StackDeployment
 */

const [BUSY_MS, IDLE_MS] = [700, 2500];

/** @param {string} namespace @returns {Ref} */
export const deploymentRef = (namespace, name = '') => ({ kind: 'StackDeployment.pontoon.io', namespace, name, plural: 'stackdeployments' });

/** How a command names a stack. @param {StackName} stack */
export const argumentOf = ({ namespace, name }) => `${quote(name)}${inNamespace(namespace)}`;

/** Tells it from the stacks of all namespaces. @param {StackName} stack */
export const idOf = ({ namespace, name }) => `${namespace}/${name}`;

/** A unique request ID: 32 random hexadecimal digits. */
export const randomText = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, '0')).join('');

/** A stack that follows a branch begins without. @param {Version} version */
export const hasSource = ({ files, binaryFiles, builds, app }) => Boolean(app?.image) || Object.keys({ ...files, ...binaryFiles, ...builds }).length > 0;

/** @param {string | undefined} phase */
export const isUnderWay = (phase = 'Preparing') => ['Preparing', 'RollingOut', 'RollingBack'].includes(phase);

/** Whether the leader fetches or builds a commit, or is about to. @param {Stack} stack */
export const isBuilding = ({ spec, status }) =>
  Boolean(spec.git && (status?.git?.isBuilding || (status?.git?.request ?? '') !== (spec.git.request ?? '')));

/** The grants for which the newest commit waits. @param {Stack} stack */
export const needsOf = (stack) => (stack.spec.git && !isBuilding(stack) && stack.status?.git?.needs) || [];

/** What has stopped the newest commit. @param {Stack} stack */
export const destructiveChangesOf = (stack) => (stack.spec.git && !isBuilding(stack) && stack.status?.git?.harms) || [];

/** It needs no quorum, and a name without a stack is no error. @param {StackName} name @returns {Loaded<Stack | null>} */
export const stackOf = (name) => load(`stack ${idOf(name)}`, async (signal) => {
  /** @type {{items: Stack[]}} */
  const { items: [stack] } = await requestJson(listPathOf(stackRef(name)), { signal });
  return stack ?? null;
}, (stack) => (stack && (isBuilding(stack) || isUnderWay(stack.status?.phase)) ? BUSY_MS : IDLE_MS));

/** The newest first. @param {StackName} stack @param {number | undefined} number Only this one. @param {AbortSignal} signal */
async function readDeployments({ namespace, name }, number, signal) {
  const query = new URLSearchParams({ labelSelector: `pontoon.io/stack=${name}`, resourceVersion: '0' });
  const path = number ? listPathOf(deploymentRef(namespace, `${name}-${number}`)) : `${pathOf(deploymentRef(namespace))}?${query}`;
  /** @type {{items: StackDeployment[]}} */
  const { items } = await requestJson(path, { signal });
  return items.sort((a, b) => b.spec.number - a.spec.number);
}

/** The newest first. @param {StackName} stack @param {number} [number] Only this one. @returns {Loaded<StackDeployment[]>} */
export const deploymentsOf = (stack, number) => load(`deployments ${idOf(stack)} ${number}`, (signal) => readDeployments(stack, number, signal),
  (all) => (all?.length && !isUnderWay(all[0].status?.phase) ? IDLE_MS : BUSY_MS));

/** The version that a change of variables or domains starts from. After a rollback, that isn't the stack's own. @param {Stack} stack */
export function runningVersion({ metadata, spec, status }) {
  const [running] = (status?.phase === 'RolledBack' && status.current && deploymentsOf(metadata, status.current).value) || [];
  return running && hasSource(running.spec.version) ? running.spec.version : spec.version;
}

/**
 * The same without the frequent polling, because each deployment has all files of its version.
 * @param {StackName & {latest: number, status: string}} row @returns {Loaded<StackDeployment[]>}
 */
export const pastDeploymentsOf = (row) =>
  load(`past deployments ${idOf(row)} ${row.latest} ${row.status}`, (signal) => readDeployments(row, undefined, signal), 300_000);

/** The services of a stack's version. @param {Stack} stack @returns {Loaded<StackOutline>} */
export const outlineOf = ({ metadata: { namespace, name }, spec: { version, request } }) => load(`outline ${namespace}/${name} ${request}`,
  async () => (hasSource(version) ? requestJson(`/ui/stack?${new URLSearchParams({ namespace })}`, { method: 'POST', json: { name, version } })
    : { services: [], notices: [] }), 60_000);

/** @param {StackName} stack @param {StackEdit} edit @param {WriteOptions} options @returns {Promise<Review>} */
export const editStack = ({ namespace, name }, edit, options) =>
  requestJson(adminPath('stack-edits', { namespace, stack: name }), { method: 'POST', json: { edit, ...options }, isRead: !options.reviewed });

/** The paths of a version's text files, its Compose file first. @param {Version} version */
export function filesOf({ files = {}, directory, composeFiles }) {
  const names = composeFiles?.length ? composeFiles : ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml'];
  const paths = names.map((name) => [directory, name.replace(/^\.\//, '')].filter(Boolean).join('/'));
  return [...new Set([...paths.filter((path) => Object.hasOwn(files, path)), ...Object.keys(files)])];
}
