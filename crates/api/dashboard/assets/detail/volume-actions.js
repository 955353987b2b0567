// The forms of `pontoon volume`. Each destructive one shows the manager's preview, or its refusal.

import { adminPath, isAdministrator, work } from '../api/admin.js';
import { Refusal, requestJson } from '../api/http.js';
import { inNamespace } from '../api/kube.js';
import { reloadVolumes, volumePath } from '../api/volumes.js';
import { count, date, flags, quote, seconds } from '../core/format.js';
import { asError, load, loading, pause } from '../core/frame.js';
import { html } from '../core/html.js';
import { CLOSED, go, linkWith, refText, route } from '../core/route.js';
import { actionButton } from '../parts/dialog.js';
import { beside, field, more, pick, tick } from '../parts/form.js';
import { caution, failure, nameOf, prose } from '../parts/pieces.js';

/** @import { Ref } from '../api/types.js' */
/** @import { Deleted, Snapshot } from '../api/volumes.js' */
/** @import { View } from '../core/html.js' */
/** @import { Action, Outcome } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @typedef {{action?: string, permanent?: boolean, warning?: string, error?: Error, isForced?: boolean}} Preview */
/** @typedef {{warning?: string | null, undo?: {copy: string}[], former?: string | null}} Result */

const TYPING_MS = 300;
/** A refusal may pass soon. Otherwise there's no hurry, and a backup's preview reads the target. */
const RETRY_MS = 5000;
const REFRESH_MS = 120_000;
const SCHEDULE_OPTIONS = ['every', 'nodes', 'keep', 'pause', 'rate'];
const INTERVALS = [['', 'Off'], ['15m', 'Every 15 minutes'], ['1h', 'Every hour'], ['6h', 'Every 6 hours'], ['1d', 'Every day']];

/** Replaces the refusals whose message names a flag. @type {Record<string, string>} */
const ADVICE = {
  VolumeNameTaken: 'Another volume has this name now. Choose a new name, or replace that volume’s data.',
  VolumeNodeSilent: 'The volume’s node isn’t responding, and your app may still be writing there. An administrator must first confirm that the node is powered off.',
  VolumeSetIncomplete: 'A volume that was saved together with this one is gone. Choose “Only this volume”.',
};

/** @param {Error | undefined} error */
const reasonOf = (error) => (error instanceof Refusal && error.reason) || '';

/** @param {string} path @param {Values} params @param {AbortSignal} signal @returns {Promise<Preview>} */
const fetchPreview = (path, params, signal) =>
  requestJson(adminPath(`${path}/preview`, params), { method: 'POST', signal, lasts: true, isRead: true }).catch((error) => ({ error: asError(error) }));

/** The manager's times are in UTC. @param {string} text */
const localized = (text) => prose(text.replace(/\d{4}-\d\d-\d\dT[\d:]{8}Z/g, (time) => date(seconds(time) ?? 0)));

/** @param {Preview} preview */
const previewView = ({ action, permanent, warning, error }) => (error ? failure(ADVICE[reasonOf(error)] ?? error)
  : html`<div class=${permanent ? 'caution' : ''}><p>${localized(`This ${action}.`)}</p></div>${caution(warning)}`);

/**
 * An action that can only be confirmed while its previews are shown, and none is a refusal.
 * @param {Omit<Action, 'body' | 'run'> & {key: () => unknown, read: (signal: AbortSignal) => Promise<Preview[]>,
 *   fields?: (previews: Preview[]) => View, run: (report: (step: string) => void, previews: Preview[]) => Promise<string | Outcome>}} action
 * @returns {Action}
 */
function previewed({ key, read, fields, run, ...action }) {
  /** @type {Preview[] | undefined} */
  let previews;
  let isRunning = false;
  const isBlocked = (all = previews) => !all || all.some(({ error }) => error);
  return {
    ...action,
    isBlocked,
    body() {
      // A preview would be refused because of the running action itself.
      if (!isRunning) {
        previews = load(`preview ${JSON.stringify(key())}`, (signal) => pause(TYPING_MS, signal).then(() => read(signal)),
          (all) => (isBlocked(all) ? RETRY_MS : REFRESH_MS)).value;
      }
      return html`${fields?.(previews ?? [])}<div class="preview" aria-live="polite">${previews?.map(previewView) ?? loading}</div>
        ${previews?.some(({ isForced }) => isForced) ? html`<label class="tick"><input type="checkbox" required>Delete it anyway</label>` : ''}`;
    },
    run(report) {
      isRunning = true;
      return run(report, previews ?? []).finally(() => {
        isRunning = false;
        reloadVolumes();
      });
    },
  };
}

/** @param {string} path @param {() => Values} params */
const oneRequest = (path, params) => ({
  key: () => [path, params()],
  read: async (/** @type {AbortSignal} */ signal) => [await fetchPreview(path, params(), signal)],
});

/** A result with a warning or an undo stays until it's closed. @param {string} title @param {Result} result @param {Ref} [volume] */
function outcome(title, { warning, undo = [], former }, volume) {
  if (!warning && !undo.length) return title;
  return {
    title,
    view: html`${caution(warning)}
      ${undo.length ? html`<p>${former ? `The old files are in ${former}.` : 'The old data is kept for 7 days. The volume lists it under “Replaced data”.'}</p>` : ''}
      ${volume && undo.length === 1 ? html`<div class="buttons">${actionButton(undoRestore(volume, undo[0].copy))}</div>` : ''}`,
  };
}

/** @param {string} verb @param {Ref} volume */
const volumeCommand = (verb, volume) => `pontoon volume ${verb} ${quote(volume.name)}${inNamespace(volume.namespace)}`;

/** @param {(Ref & {volume?: string})[]} volumes @param {() => void} [done] */
export function removeVolumes(volumes, done) {
  const what = volumes.length > 1 ? count(volumes.length, 'volume') : nameOf(volumes[0]);
  let left = volumes;
  /** @type {Set<Ref>} */
  const forced = new Set();
  return previewed({
    label: 'Delete', title: `Delete ${what}?`, isDangerous: true,
    command: () => left.map((volume) => volumeCommand('rm', volume) + (forced.has(volume) ? ' --force' : '')).join('\n'),
    key: () => left.map(refText),
    read: (signal) => Promise.all(left.map(async (volume) => {
      const preview = await fetchPreview(volumePath(volume, 'remove'), {}, signal);
      forced.delete(volume);
      if (reasonOf(preview.error) !== 'VolumeNeedsForce') return preview;
      forced.add(volume);
      return { ...await fetchPreview(volumePath(volume, 'remove'), { force: 'true' }, signal), isForced: true };
    })),
    async run(report, previews) {
      for (const [at, volume] of left.entries()) {
        const params = { volume: volume.volume, force: previews[at].isForced ? 'true' : '' };
        await work(adminPath(volumePath(volume, 'remove'), params), undefined, report);
        left = left.slice(1);
      }
      done?.();
      if (volumes.some((volume) => refText(volume) === route.params.open)) go(linkWith(CLOSED));
      return `Deleted ${what}${previews.every(({ permanent }) => permanent) ? '' : '. To undo this, open “Deleted volumes”'}`;
    },
  });
}

/** @param {Deleted} deleted */
export function undelete({ namespace, name, id, node, kind }) {
  /** @type {Values} */
  const values = { into: '', as: `${name}-old` };
  const typed = kind === 'mirror' ? `${name}@${node}` : name;
  const options = () => ({ id, as: values.into === 'new' ? values.as : '' });
  const params = () => ({ namespace, name: typed, ...options(), replace: values.into === 'replace' ? 'true' : '' });
  const volume = { kind: 'PersistentVolumeClaim', namespace, name: typed };
  return previewed({
    label: 'Undelete', title: `Undelete ${name}?`,
    ...oneRequest('volumes/deleted/undelete', params),
    command: () => `${volumeCommand('undelete', volume)}${flags(options())}${params().replace && ' --replace'}`,
    fields: () => html`${pick('Name', values, 'into', [['', 'Keep its name'], ['new', 'Use a new name'], ['replace', 'Replace the volume that has its name']])}
      ${values.into === 'new' ? field('New name', values, 'as', { isRequired: true }) : ''}`,
    run: async (report) => outcome(`Undeleted ${options().as || name}`, await work(adminPath('volumes/deleted/undelete', params()), undefined, report), volume),
  });
}

/** @param {Ref} volume A bind mount's name is `PATH@NODE`. @param {{backup?: string, copy?: string}} source @returns {Action} */
export function restore(volume, { backup = '', copy = '' }) {
  const isBind = volume.name.startsWith('/');
  /** @type {Values} */
  const values = { into: '', as: `${nameOf(volume)}-restored`, only: '', nodeIsOff: '' };
  const params = () => ({
    backup, copy, as: values.into && values.as, overwrite: isBind && backup ? 'true' : '',
    only: values.into ? '' : values.only, nodeIsOff: values.into ? '' : values.nodeIsOff,
  });
  const path = volumePath(volume, 'restore');
  return previewed({
    label: 'Restore', title: `Restore ${nameOf(volume)}?`, isDangerous: true,
    ...oneRequest(path, params),
    command() {
      const { as, overwrite, only, nodeIsOff } = params();
      return `${volumeCommand('restore', volume)}${flags({ backup, snapshot: copy, as })}${overwrite && ' --overwrite'}${only && ' --only'}${nodeIsOff && ' --node-is-off'}`;
    },
    fields: ([preview]) => (isBind ? '' : html`${backup && pick('Restore into', values, 'into', [['', 'This volume'], ['new', 'A new volume']])}
      ${values.into ? field('Name', values, 'as', { isRequired: true }) : html`${tick('Only this volume', values, 'only')}
        ${isAdministrator() && (values.nodeIsOff || reasonOf(preview?.error) === 'VolumeNodeSilent') ? tick('Its node is powered off', values, 'nodeIsOff') : ''}`}`),
    run: async (report) =>
      outcome(values.into ? `Created the volume ${values.as}` : `Restored ${nameOf(volume)}`, await work(adminPath(path, params()), undefined, report), volume),
  });
}

/** @param {Ref} volume @param {string} copy The data that was replaced. @returns {Action} */
export const undoRestore = (volume, copy) =>
  ({ ...restore(volume, { copy }), label: 'Undo', title: `Bring back the old data of ${nameOf(volume)}?` });

/** @param {Ref} volume @returns {Action} */
export const takeSnapshot = (volume) => ({
  label: 'Take a snapshot', title: `Take a snapshot of ${nameOf(volume)}`,
  body: () => html`<p>Your app pauses briefly, and its other volumes are captured at the same moment.
    The snapshot stays on the volume’s node until you delete it.</p>`,
  command: () => volumeCommand('snapshot', volume),
  run: async (report) =>
    outcome(`Took a snapshot of ${nameOf(volume)}`, await work(adminPath(volumePath(volume, 'snapshot')), undefined, report).finally(reloadVolumes)),
});

/** @param {Ref} volume @param {Snapshot} snapshot */
export function removeSnapshot(volume, { name: copy }) {
  const path = volumePath(volume, 'remove-snapshot');
  return previewed({
    label: 'Delete', title: 'Delete the snapshot?', isDangerous: true,
    ...oneRequest(path, () => ({ copy })),
    command: () => volumeCommand('rm', volume) + flags({ snapshot: copy }),
    run: (report) => work(adminPath(path, { copy }), undefined, report).then(() => 'Deleted the snapshot'),
  });
}

/** @param {Ref} volume @param {string | null | undefined} present @returns {Action} */
export function schedule(volume, present) {
  /** @type {Values} */
  const values = Object.fromEntries((present ?? 'every=1h').split(',').map((option) => option.trim().split('=')));
  const intervals = INTERVALS.some(([every]) => every === (values.every ?? '')) ? INTERVALS : [...INTERVALS, [values.every, `Every ${values.every}`]];
  const text = () => (values.every ? SCHEDULE_OPTIONS.flatMap((name) => (values[name] ? `${name}=${values[name].trim()}` : [])).join(',') : 'off');
  return {
    label: 'Schedule', verb: 'Save', title: `Schedule snapshots of ${nameOf(volume)}`,
    body: () => html`${pick('Interval', values, 'every', intervals)}
      ${values.every ? html`${beside(field('Snapshots to keep', values, 'keep', { example: '3', hint: 'On each node' }),
        field('Other nodes', values, 'nodes', { example: '1', hint: 'How many get snapshots' }))}
        ${more('Limits', field('Longest pause', values, 'pause', { example: '10s' }), field('Bytes per second', values, 'rate', { example: '20M' }))}`
      : html`<p>Existing scheduled snapshots expire in 7 days.</p>`}`,
    command: () => volumeCommand('set', volume) + flags({ snapshots: text() }),
    run: async () => outcome(values.every ? 'Saved the schedule' : 'Turned off the schedule',
      await requestJson(adminPath(volumePath(volume, 'set'), { snapshots: text() }), { method: 'POST' }).finally(reloadVolumes)),
  };
}
