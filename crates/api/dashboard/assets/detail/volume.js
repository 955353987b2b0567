// A volume's backups and snapshots, and the data that a restore has replaced.

import { adminPath, isAdministrator, polled } from '../api/admin.js';
import { may } from '../api/kube.js';
import { link } from '../api/live.js';
import { claimsIn, maySaveVolumes, mayUseVolumes, volumesIn } from '../api/volumes.js';
import { age, bytes, date, minute, seconds } from '../core/format.js';
import { keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { actionButton } from '../parts/dialog.js';
import { awaited, failure, nodeLink, none } from '../parts/pieces.js';
import { backUp, setUpBackups } from '../setup/backups.js';
import { note, rowButtons, section, table, tags } from './frame.js';
import { removeSnapshot, restore, schedule, takeSnapshot, undoRestore } from './volume-actions.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Lists } from '../api/types.js' */
/** @import { Snapshot } from '../api/volumes.js' */
/** @typedef {Lists['volumes']} Volume */
/** @typedef {{id: string, time: string, bytes?: number, volumes: {claim: {name: string}, dockerName?: string}[]}} Backup */

const BACKUPS_MAX = 100;
/** @type {Record<string, string>} */
const PURPOSES = { manual: 'Manual', schedule: 'Scheduled', migration: 'Before a deploy', backup: 'For an export' };

/** Whether the cluster has a target, even if it takes no more backups. @param {Volume} volume */
const hasTarget = ({ backup }) => Boolean(link.cluster?.backups?.schedule || backup?.at || backup?.protection === 'backups');

/** @param {string} time */
const when = (time) => html`${date(seconds(time) ?? 0)} <span class="quiet unbroken">${age(seconds(time))} ago</span>`;

/** Its entry in `pontoon volume ls`. @param {Volume} volume */
function listed({ namespace, name }) {
  const { value, error } = may('list', claimsIn(namespace)) ? volumesIn(namespace) : {};
  return { entry: value?.volumes.find(({ claim }) => claim === name), error };
}

/** What needs a volume. Undefined until that is known. @param {Volume} volume */
export function neededBy(volume) {
  const users = listed(volume).entry?.users;
  return users && (tags(users) ?? 'Nothing');
}

/** Only a user who may list PersistentVolumes gets it in the row. @param {Volume} volume */
export const nodeOf = (volume) => (volume.node ? nodeLink(volume.node) : listed(volume).entry?.node ?? none);

/** @param {Volume} volume @param {string} [subject] */
export function backUpButton(volume, subject) {
  if (!volume.backup || !maySaveVolumes(volume.namespace)) return '';
  if (hasTarget(volume)) return actionButton(backUp(volume), '', subject);
  return isAdministrator() ? actionButton(setUpBackups(), '', subject && `for ${subject}`) : '';
}

/** @param {Volume} volume */
export function backups(volume) {
  if (!volume.backup) return '';
  const { protection, at } = volume.backup;
  const state = protection === 'optedOut' ? note('This volume is excluded from scheduled backups.')
    : protection === 'backups' ? '' : note(`This volume is not backed up: ${hasTarget(volume) || isAdministrator() ? 'backups are off' : 'an administrator needs to set up backups'}.`);
  const list = hasTarget(volume) && mayUseVolumes(volume.namespace) ? backupTable(volume)
    : at ? note(html`Last backup: ${date(at)}, ${age(at)} ago.`) : state ? '' : note('No backups yet.');
  return section('Backups', html`${state}${list}`, backUpButton(volume));
}

/** @param {Volume} volume */
function backupTable(volume) {
  const path = adminPath('backups/snapshots', { namespace: volume.namespace, volume: volume.name });
  /** @type {Loaded<{snapshots: Backup[]}>} */
  const { value, error, reload } = polled(path, 120_000);
  // Each read is one of the target, so only a new backup is a reason for another.
  const last = keep(`last of ${path}`, () => ({ snapshot: volume.backup?.snapshot }));
  if (last.snapshot !== volume.backup?.snapshot) reload();
  last.snapshot = volume.backup?.snapshot;
  if (!value) return awaited(error);
  const all = value.snapshots.toSorted((a, b) => Date.parse(b.time) - Date.parse(a.time)).slice(0, BACKUPS_MAX);
  if (!all.length) return note('No backups yet.');
  return table(['Created', 'Size', 'ID', ''], all.map(({ id, time, bytes: size, volumes }) => {
    const bind = volumes.find(({ claim, dockerName }) => claim.name === volume.name && dockerName?.startsWith('/'))?.dockerName;
    const target = bind ? { kind: volume.kind, namespace: 'default', name: `${bind}@${volume.node}` } : volume;
    const backup = id.slice(0, 8);
    return [when(time), bytes(size ?? 0), html`<code>${backup}</code>`, rowButtons(actionButton(restore(target, { backup }), '', backup))];
  }));
}

/** Only volumes on a node's disk have snapshots. @param {Volume} volume */
export function snapshots(volume) {
  const { entry, error } = listed(volume);
  if (!entry) return section('Snapshots', awaited(error));
  if (!entry.node && !volume.replicas && !entry.copies.length) return '';
  const [maySave, mayUse] = [maySaveVolumes(volume.namespace), mayUseVolumes(volume.namespace)];
  const all = entry.copies.toSorted((a, b) => Date.parse(b.created) - Date.parse(a.created));
  const { former = [], real = [] } = Object.groupBy(all, ({ purpose }) => (purpose === 'former' ? 'former' : 'real'));
  const buttons = (/** @type {Snapshot} */ copy) => rowButtons(...(maySave ? [
    copy.purpose === 'former' ? undoRestore(volume, copy.name) : restore(volume, { copy: copy.name }),
    ...(copy.purpose === 'manual' ? [removeSnapshot(volume, copy)] : []),
  ] : []).map((action) => actionButton(action, '', copy.name)));

  return html`${section('Snapshots', html`${note(entry.schedule ? html`Schedule: <code>${entry.schedule}</code>` : 'No schedule.')}
    ${failure(entry.scheduleProblem)}
    ${real.length ? table(['Created', 'Kind', 'Node', 'Size', ''], real.map((copy) =>
      [when(copy.created), PURPOSES[copy.purpose] ?? copy.purpose, nodeLink(copy.node), bytes(copy.totals.bytes), buttons(copy)])) : note('No snapshots yet.')}`,
    html`${maySave ? actionButton(takeSnapshot(volume)) : ''}${mayUse ? actionButton(schedule(volume, entry.schedule)) : ''}`)}
    ${former.length ? section('Replaced data', html`${note('A restore, move or migration has replaced this data. Undo brings it back.')}
      ${table(['Replaced', 'Node', 'Kept until', ''], former.map((copy) =>
        [when(copy.created), nodeLink(copy.node), minute(seconds(copy.expires)), buttons(copy)]))}`) : ''}`;
}
