// The Kubernetes API: paths of objects, and what the user may do with them.

import { quote } from '../core/format.js';
import { load } from '../core/frame.js';
import { route } from '../core/route.js';
import { request, requestJson } from './http.js';
import { link } from './live.js';

/** @import { Lists, Ref } from './types.js' */
/**
 * An object of any kind. What is below `spec` and `status` is as Kubernetes documents it.
 * @typedef {object} KubeObject
 * @property {{name: string, namespace?: string, resourceVersion?: string, labels?: Record<string, string>,
 *   annotations?: Record<string, string>, creationTimestamp?: string}} metadata
 * @property {any} [spec]
 * @property {any} [status]
 * @property {Record<string, string>} [data]
 * @property {Record<string, string>} [binaryData]
 * @property {boolean} [immutable]
 */
/** @typedef {{verbs: string[], apiGroups?: string[], resources?: string[], resourceNames?: string[]}} Rule */

/** Each kind's group, resource and list. @type {Map<string, [string, string, keyof Lists]>} */
const KINDS = new Map([
  ['Deployment', ['apps', 'deployments', 'apps']],
  ['StatefulSet', ['apps', 'statefulsets', 'apps']],
  ['DaemonSet', ['apps', 'daemonsets', 'apps']],
  ['ReplicaSet', ['apps', 'replicasets', 'apps']],
  ['ReplicationController', ['', 'replicationcontrollers', 'apps']],
  ['Job', ['batch', 'jobs', 'apps']],
  ['CronJob', ['batch', 'cronjobs', 'apps']],
  ['Stack', ['pontoon.io', 'stacks', 'stacks']],
  ['Pod', ['', 'pods', 'pods']],
  ['Node', ['', 'nodes', 'nodes']],
  ['PersistentVolumeClaim', ['', 'persistentvolumeclaims', 'volumes']],
  ['Ingress', ['networking.k8s.io', 'ingresses', 'hosts']],
  ['Service', ['', 'services', 'services']],
  ['Network', ['pontoon.io', 'networks', 'networks']],
  ['ConfigMap', ['', 'configmaps', 'configs']],
  ['Secret', ['', 'secrets', 'configs']],
]);

/** The group in a custom kind such as `Certificate.cert-manager.io`. @param {string} kind */
export const customGroup = (kind) => /\.(.+)/.exec(kind)?.[1];

/**
 * Whether an object of this `apiVersion` can be of this kind. Several groups can have a kind of one name.
 * @param {string} kind @param {string} apiVersion
 */
export function isInGroupOf(kind, apiVersion) {
  const group = customGroup(kind) ?? KINDS.get(kind)?.[0];
  return group === undefined || apiVersion.startsWith(`${group}/`) || !(customGroup(kind) || apiVersion.includes('.'));
}

/** @param {string} kind @returns {keyof Lists | undefined} */
export const listOf = (kind) => (customGroup(kind) ? 'custom' : KINDS.get(kind)?.[2]);

/** A custom kind as the subject of a query. @param {string} name @returns {Ref} */
export const kindRef = (name) => ({ kind: 'Kind', namespace: '', name });

/** Without a name, all stacks of the namespace. @param {{namespace: string, name?: string}} stack @returns {Ref} */
export const stackRef = ({ namespace, name = '' }) => ({ kind: 'Stack', namespace, name });

/** The group and resource. Of a custom object, only its row has the latter. @param {Ref} ref */
export const resourceOf = ({ kind, plural }) => KINDS.get(kind) ?? [customGroup(kind), plural];

/** The browser would resolve dots, and a link could then lead a request elsewhere. @param {string} text */
export const pathPart = (text) => (/^\.\.?$/.test(text) ? '-' : encodeURIComponent(text));

/** An empty name gives the path of the collection. @param {Ref} ref */
export function pathOf(ref) {
  const [{ namespace, name }, [group, resource]] = [ref, resourceOf(ref)];
  const version = (ref.plural && ref.version) || 'v1';
  const scope = namespace && `/namespaces/${pathPart(namespace)}`;
  return `${group ? `/apis/${group}/${version}` : '/api/v1'}${scope}/${resource}${name && `/${pathPart(name)}`}`;
}

/** The list that has only this object. Without a quorum, a manager still responds to that. @param {Ref} ref */
export const listPathOf = (ref) =>
  `${pathOf({ ...ref, name: '' })}?${new URLSearchParams({ fieldSelector: `metadata.name=${ref.name}`, resourceVersion: '0' })}`;

/** @param {Ref} ref @returns {import('../core/frame.js').Loaded<KubeObject>} */
export const objectOf = (ref) => load(pathOf(ref), async (signal) => {
  if (!link.cluster?.noQuorum) return requestJson(pathOf(ref), { signal });
  /** @type {{items: KubeObject[]}} */
  const { items } = await requestJson(listPathOf(ref), { signal });
  return items[0];
}, 3000);

/**
 * @param {string} path @param {object} json A list is a JSON patch.
 * @param {'merge' | 'strategic-merge'} [kind] What anything else is.
 */
export function patch(path, json, kind = 'merge') {
  const type = `application/${Array.isArray(json) ? 'json' : kind}-patch+json`;
  return request(`${path}?fieldManager=pontoon-ui`, { method: 'PATCH', json, headers: { 'Content-Type': type } });
}

/** The last rules of some namespaces, so that buttons do not flicker. @type {Map<string, Rule[]>} */
const knownRules = new Map();

/** @param {string} namespace */
function rulesIn(namespace) {
  load(`rules ${namespace}`, async (signal) => {
    const group = 'authorization.k8s.io/v1';
    const json = { apiVersion: group, kind: 'SelfSubjectRulesReview', spec: { namespace } };
    // The manager's own copy of the roles will do, also without a quorum.
    const path = `/apis/${group}/selfsubjectrulesreviews?resourceVersion=0`;
    /** @type {KubeObject} */
    const review = await requestJson(path, { method: 'POST', json, signal });
    if (knownRules.size > 100) knownRules.clear();
    knownRules.set(namespace, review.status.resourceRules ?? []);
  }, 60_000);
  return knownRules.get(namespace) ?? [];
}

/**
 * Whether to show a button; the API decides again. Call it only while drawing.
 * @param {string} verb @param {Ref} ref @param {string} [subresource]
 */
export function may(verb, ref, subresource) {
  const [{ namespace, name }, [group = '', resource = '']] = [ref, resourceOf(ref)];
  const wanted = subresource ? [`${resource}/${subresource}`, `*/${subresource}`] : [resource];
  const has = (/** @type {string[] | undefined} */ list, /** @type {string[]} */ ...any) =>
    list?.some((item) => item === '*' || any.includes(item));
  return rulesIn(namespace || 'default').some((rule) =>
    has(rule.verbs, verb) && has(rule.apiGroups, group) && has(rule.resources, ...wanted)
    && (!rule.resourceNames?.length || rule.resourceNames.includes(name)));
}

/** Whether `may` has its answers for a namespace yet. @param {string} namespace */
export const knowsRules = (namespace) => rulesIn(namespace) === knownRules.get(namespace);

/** Where to deploy: the chosen namespace, or else `default`, unless the user has stacks only in others. Call it only while drawing. */
export function ownNamespace() {
  if (route.params.ns) return route.params.ns;
  const isBarred = knowsRules('default') && !may('create', stackRef({ namespace: 'default' }));
  return (isBarred && link.cluster?.stackNamespaces?.find((its) => its !== 'default')) || 'default';
}

/** kubectl's option for a namespace. @param {string} namespace */
export const inNamespace = (namespace) => (namespace && namespace !== 'default' ? ` -n ${quote(namespace)}` : '');

/** @param {string} verb @param {Ref} ref */
export const kubectl = (verb, ref) =>
  `kubectl ${verb} ${quote(`${ref.kind.toLowerCase()}/${ref.name}`)}${inNamespace(ref.namespace)}`;
