// Consul's responses as rows.

import { checkRow, stateOf, watch } from '../api/consul.js';
import { count } from '../core/format.js';
import { keep } from '../core/frame.js';
import { route } from '../core/route.js';
import { decoded } from '../parts/editor.js';

/** @import { Check } from '../api/consul.js' */
/** @import { Common } from '../api/types.js' */
/** @typedef {Common & {texts: string[], isFolder?: boolean, lock?: string, check?: Check}} CatalogRow */
/** @typedef {{rows?: CatalogRow[], error?: Error}} CatalogList */
/** @typedef {{instances: number, passing: number, critical: number, isKubernetes: boolean, tags: string[]}} ServiceSummary */
/** @typedef {{Key: string, Value: string | null, Flags: number, ModifyIndex: number, LockIndex: number, Session?: string}} Entry */
/**
 * @typedef {{ID: string, Name: string, Node: string, TTL: string, Behavior: string, LockDelay: number,
 *   NodeChecks?: string[]}} ConsulSession
 */

/** Values are fetched only for so many keys at once. */
const VALUES_MAX = 500;
/** The Service that the cluster makes for the sites of an app: the app, two hashes, and the namespace. */
const GENERATED = /^(.+?)(?:-[\da-f]{6})?-ingress-[a-z\d]{5}(-.+|)$/;

/** Whether it is the readiness of a pod. @param {Check} check */
const isOfPod = (check) => check.CheckID === `${check.ServiceID}/ready`;

/** @param {string} name Of a Service of the cluster. */
const titleOf = (name) => name.replace(GENERATED, '$1$2 (sites)');

/** @param {string} key */
export const keyPath = (key) => `kv/${encodeURIComponent(key).replaceAll('%2F', '/')}`;

/** @param {Check[]} checks */
export const worstStatus = (checks) =>
  ['critical', 'warning'].find((status) => checks.some((check) => check.Status === status)) ?? 'passing';

/**
 * Makes the rows again only when a response has changed.
 * @param {{value?: unknown, error?: Error}[]} sources The first is needed, the others may be late.
 * @param {() => CatalogRow[]} make @param {string} [key] What else the rows depend on.
 * @returns {CatalogList}
 */
function derived(sources, make, key = '') {
  const memo = keep(`rows of ${route.section} ${key}`, () => /** @type {{values?: unknown[], rows?: CatalogRow[]}} */ ({}));
  const values = sources.map((source) => source.value);
  if (values[0] !== undefined && values.some((value, at) => value !== memo.values?.[at])) {
    Object.assign(memo, { values, rows: make() });
  }
  return { rows: memo.rows, error: sources[0].error };
}

/** @returns {{value?: Check[] | null, error?: Error}} */
const allChecks = () => watch('health/state/any');

export function services() {
  /** @type {{value?: Record<string, ServiceSummary> | null, error?: Error}} */
  const all = watch('health/state/any?by-service');
  return derived([all], () => Object.entries(all.value ?? {}).map(([name, { instances, passing, critical, isKubernetes, tags }]) => ({
    id: name, kind: 'CatalogService', namespace: '', name, title: isKubernetes ? titleOf(name) : name,
    state: critical === instances ? 'failing' : passing < instances ? 'warning' : 'fine',
    status: `${passing}/${instances} passing`,
    texts: [isKubernetes ? 'Kubernetes' : name === 'consul' ? 'the managers' : 'registered', tags.slice(0, 20).join(', ')],
  })));
}

export function nodes() {
  /** @type {{value?: {Node: string, Address: string}[] | null, error?: Error}} */
  const all = watch('catalog/nodes');
  const checks = allChecks();
  return derived([all, checks], () => {
    const byNode = Map.groupBy(checks.value ?? [], (check) => check.Node);
    return (all.value ?? []).map(({ Node: name, Address: address }) => {
      const own = byNode.get(name) ?? [];
      const status = worstStatus(own.filter((check) => !check.ServiceID));
      return { id: name, kind: 'CatalogNode', namespace: '', name, state: stateOf(status), status, texts: [address, count(own.length, 'check')] };
    });
  });
}

export function checks() {
  const all = allChecks();
  return derived([all], () => (all.value ?? []).map((check) => ({
    ...checkRow(check), title: isOfPod(check) ? titleOf(check.ServiceName) : undefined, texts: [check.Name, check.Node, check.Output.slice(0, 300)],
  })));
}

/** The names of the keys below a folder, and their entries unless they are too many. @param {string} folder */
export function keysBelow(folder) {
  /** @type {{value?: string[] | null, error?: Error}} */
  const names = watch(`${keyPath(folder)}?keys`);
  /** @type {{value?: Entry[] | null}} */
  const entries = names.value && names.value.length <= VALUES_MAX ? watch(`${keyPath(folder)}?recurse`) : {};
  return { names, entries };
}

/** What is directly in the folder; with a filter, all keys below it. */
export function keys() {
  const { folder = '', q } = route.params;
  const { names, entries } = keysBelow(folder);
  return derived([names, entries], () => {
    const byName = new Map(entries.value?.map((entry) => [entry.Key, entry]));
    const below = (names.value ?? []).filter((name) => name !== folder);
    const firstPart = (/** @type {string} */ name) => (q ? name : name.slice(0, name.indexOf('/', folder.length) + 1 || undefined));
    return [...Map.groupBy(below, firstPart)].map(([name, inside]) => {
      const { Value: value, Session: lock } = byName.get(name) ?? {};
      const isFolder = name.endsWith('/');
      const text = isFolder ? count(inside.filter((key) => key !== name).length, 'key') : (decoded(value ?? '')?.slice(0, 200) ?? '(binary)');
      return { id: name, kind: 'Key', namespace: '', name, state: 'fine', status: '', isFolder, lock, texts: [text] };
    });
  }, `${folder} ${Boolean(q)}`);
}

export function locks() {
  /** @type {{value?: ConsulSession[] | null, error?: Error}} */
  const sessions = watch('session/list');
  const { entries = {} } = sessions.value?.length ? keysBelow('') : {};
  return derived([sessions, entries], () => {
    const held = Map.groupBy(entries.value ?? [], (entry) => entry.Session ?? '');
    return (sessions.value ?? []).map(({ ID: id, Name: name, Node: node, TTL: ttl }) => ({
      id, kind: 'Session', namespace: '', name: id, state: 'fine', status: '',
      texts: [name, held.get(id)?.map((entry) => entry.Key).join(', ') ?? '', node, ttl],
    }));
  });
}
