// The lists of `pontoon volume ls`, and who may use the requests of the other volume commands.

import { load } from '../core/frame.js';
import { adminPath, polled } from './admin.js';
import { hasStatus, requestJson } from './http.js';
import { may, pathPart, stackRef } from './kube.js';
import { link } from './live.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Ref } from './types.js' */
/** @typedef {{name: string, node: string, purpose: string, created: string, expires?: string, totals: {bytes: number}}} Snapshot */
/** @typedef {{claim: string, name?: string, node?: string | null, users?: string[], schedule?: string | null, scheduleProblem?: string, copies: Snapshot[]}} Listed */
/** @typedef {{namespace: string, name: string, id: string, node: string, kind: string, deleted: string, expires?: string, bytes: number}} Deleted */

/** Each read asks all nodes. */
const REFRESH_MS = 30_000;

/** The lists that were last drawn. @type {{volumes?: Loaded<{volumes: Listed[]}>, deleted?: Loaded<{deleted: Deleted[], warning?: string | null}>}} */
const drawn = {};
export const reloadVolumes = () => Object.values(drawn).forEach((list) => list.reload());

/** @param {string} namespace @returns {Ref} */
export const claimsIn = (namespace) => ({ kind: 'PersistentVolumeClaim', namespace, name: '' });

/** Whoever may run a pod with a claim can read and replace its data anyway. @param {string} namespace */
export const mayUseVolumes = (namespace) => may('update', claimsIn(namespace)) && may('create', { kind: 'Pod', namespace, name: '' });

/** A deployer may also take backups and snapshots, and restore snapshots. @param {string} namespace */
export const maySaveVolumes = (namespace) => mayUseVolumes(namespace) || may('update', stackRef({ namespace }));

/** @param {{namespace: string, name: string}} volume @param {string} action */
export const volumePath = ({ namespace, name }, action) => `volumes/${pathPart(namespace)}/${pathPart(name)}/${action}`;

/** @param {string} namespace @returns {Loaded<{volumes: Listed[]}>} */
export const volumesIn = (namespace) => (drawn.volumes = polled(adminPath('volumes', { namespace }), REFRESH_MS));

/** Without a namespace, those of all namespaces that the user may see. @param {string} [namespace] */
export const deletedIn = (namespace) => (drawn.deleted = load(`deleted volumes ${namespace}`, async (signal) => {
  /** @type {(namespace?: string) => Promise<{deleted: Deleted[], warning?: string | null}>} */
  const read = (its) => requestJson(adminPath('volumes/deleted', { namespace: its }), { signal });
  return read(namespace).catch(async (error) => {
    if (namespace || !hasStatus(error, 403)) throw error;
    const own = (link.cluster?.namespaces ?? []).map((its) => read(its).catch((other) => (hasStatus(other, 403) ? [] : Promise.reject(other))));
    const lists = (await Promise.all(own)).flat();
    if (!lists.length) throw error;
    return { deleted: lists.flatMap(({ deleted }) => deleted), warning: lists[0].warning };
  });
}, REFRESH_MS));
