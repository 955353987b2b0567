// A volume's backups and copies, and the forms that make one and bring one back.

import { adminPath, isAdministrator, polled, work } from '../api/admin.js';
import { inNamespace, may } from '../api/kube.js';
import { link } from '../api/live.js';
import { age, bytes, date, flags, quote, seconds } from '../core/format.js';
import { keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { actionButton } from '../parts/dialog.js';
import { field, pick, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, command, nameOf, nodeLink } from '../parts/pieces.js';
import { backUp, setUpBackups } from '../setup/backups.js';
import { realCopies } from '../views/columns.js';
import { note, rowButtons, section, table, tags } from './frame.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Lists } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @typedef {Lists['volumes']} Volume */
/** @typedef {{id: string, time: string, bytes?: number, volumes: {claim: {name: string}, dockerName?: string}[]}} Snapshot */

const SNAPSHOTS_MAX = 100;
/** Each read asks the nodes for their snapshots. */
const NEEDS_REFRESH_MS = 30_000;

/** Whoever may run a pod with a claim can read and replace its data anyway. @param {Volume} volume */
const mayUse = (volume) => may('update', volume) && may('create', { kind: 'Pod', namespace: volume.namespace, name: '' });

/** Whether the cluster has a target, even if it takes no more backups. @param {Volume} volume */
const hasTarget = ({ backup }) => Boolean(link.cluster?.backups?.schedule || backup?.at || backup?.protection === 'backups');

/** @param {number | undefined} at */
const when = (at) => (at ? html`${date(at)} <span class="quiet unbroken">${age(at)} ago</span>` : 'not yet');

/** What needs a volume, as in `pontoon volume ls`. Undefined until that is known. @param {Volume} volume */
export function neededBy({ namespace, name }) {
  if (!may('list', { kind: 'PersistentVolumeClaim', namespace, name: '' })) return undefined;
  /** @type {Loaded<{volumes: {claim: string, users?: string[]}[]}>} */
  const { value } = polled(adminPath('volumes', { namespace }), NEEDS_REFRESH_MS);
  const users = value?.volumes.find(({ claim }) => claim === name)?.users;
  return users && (tags(users) ?? 'Nothing');
}

/** @param {Volume} volume @param {string} [subject] */
export function backUpButton(volume, subject) {
  if (!volume.backup || !mayUse(volume)) return '';
  if (hasTarget(volume)) return actionButton(backUp(volume), '', subject);
  return isAdministrator() ? actionButton(setUpBackups(), '', subject && `for ${subject}`) : '';
}

/** @param {Volume} volume */
export function backups(volume) {
  if (!volume.backup) return '';
  const { protection, at } = volume.backup;
  const state = protection === 'optedOut' ? note('This volume is excluded from scheduled backups.')
    : protection === 'backups' ? '' : note(`This volume is not backed up: ${hasTarget(volume) ? 'backups are off' : 'an administrator needs to set up backups'}.`);
  const list = hasTarget(volume) && mayUse(volume) ? snapshots(volume) : at ? note(html`Last backup: ${date(at)}, ${age(at)} ago.`) : state ? '' : note('No backups yet.');
  return section('Backups', html`${state}${list}`, backUpButton(volume));
}

/** @param {Volume} volume */
function snapshots(volume) {
  const path = adminPath('backups/snapshots', { namespace: volume.namespace, volume: volume.name });
  /** @type {Loaded<{snapshots: Snapshot[]}>} */
  const { value, error, reload } = polled(path, 120_000);
  // Each read is one of the target, so only a new backup is a reason for another.
  const last = keep(`last of ${path}`, () => ({ snapshot: volume.backup?.snapshot }));
  if (last.snapshot !== volume.backup?.snapshot) reload();
  last.snapshot = volume.backup?.snapshot;
  if (!value) return awaited(error);
  const all = value.snapshots.toSorted((a, b) => Date.parse(b.time) - Date.parse(a.time)).slice(0, SNAPSHOTS_MAX);
  if (!all.length) return note('No backups yet.');
  return table(['Created', 'Size', 'ID', ''], all.map(({ id, time, bytes: size, volumes }) => {
    const binds = volumes.filter(({ dockerName }) => dockerName?.startsWith('/'));
    const path = binds.find(({ claim }) => claim.name === volume.name)?.dockerName;
    const others = volumes.filter((its) => its.claim.name !== volume.name && !binds.includes(its)).map((its) => its.dockerName ?? its.claim.name);
    const [backup, words] = [id.slice(0, 8), `the backup from ${date(seconds(time) ?? 0)}`];
    const action = path ? restoreBind(`${path}@${volume.node}`, backup, words) : restore(volume, { backup }, words, others);
    return [when(seconds(time)), bytes(size ?? 0), html`<code>${id.slice(0, 8)}</code>`, rowButtons(actionButton(action, '', id.slice(0, 8)))];
  }));
}

/** @param {Volume} volume @param {string | undefined} schedule */
export function copies(volume, schedule) {
  const rows = (/** @type {Volume['copies']} */ some, /** @type {string} */ noun) => some.map(({ node, name, at }) => [
    nodeLink(node), when(at),
    rowButtons(at && name && mayUse(volume) ? actionButton(restore(volume, { copy: name }, `${noun} ${date(at)}`), '', name) : '')]);
  const [real, former] = [realCopies(volume), volume.copies.filter((copy) => copy.former)];
  const without = schedule ? note('No snapshots yet.') : html`${note('No snapshots. To keep snapshots on another node, run:')}
    ${command(`pontoon volume set ${quote(volume.name)}${inNamespace(volume.namespace)} --snapshots every=1h,keep=3`)}`;
  return html`${section(volume.replicas ? 'Scheduled snapshots' : 'Snapshots', real.length ? table(['Node', 'Created', ''], rows(real, 'the snapshot from')) : without)}
    ${former.length ? section('Replaced data', html`${note('Data replaced by a restore, move or migration is kept for 7 days. It isn’t a snapshot of your current data.')}
      ${table(['Node', 'Replaced', ''], rows(former, 'the data that was replaced on'))}`) : ''}`;
}

/** @param {string} name `PATH@NODE` @param {string} backup @param {string} words @returns {Action} */
const restoreBind = (name, backup, words) => ({
  label: 'Restore', title: `Restore ${name}?`, isDangerous: true,
  body: () => html`<p>${mark('warning', `This replaces all files in this directory on the server with ${words}.`)}</p>
    <p>Apps that use it will stop briefly. The current files are moved aside and kept until you delete them.</p>`,
  command: () => `pontoon volume restore ${quote(name)} --backup ${backup} --overwrite`,
  async run(report) {
    /** @type {{former: string | null}} */
    const { former } = await work(adminPath(`volumes/default/${encodeURIComponent(name)}/restore`, { backup, overwrite: 'true' }), undefined, report);
    return `Restored ${name}${former ? `; the old files are in ${former}` : ''}`;
  },
});

/**
 * @param {Volume} volume @param {{backup?: string, copy?: string}} source @param {string} words
 * @param {string[]} [others] The volumes that were saved together with it. @returns {Action}
 */
function restore(volume, source, words, others = []) {
  /** @type {Values} */
  const values = { into: '', as: `${nameOf(volume)}-restored` };
  const options = () => ({ ...source, as: values.into && values.as, only: values.into ? '' : values.only });
  const warning = () => `This replaces all data in ${[nameOf(volume), ...(values.only ? [] : others)].join(' and ')}`
    + `${source.copy && !values.only ? ', and in any other volume in the same snapshot,' : ''} with ${words}.`;
  return {
    label: 'Restore', title: `Restore ${nameOf(volume)}?`, isDangerous: true,
    body: () => html`${source.backup ? pick('Restore into', values, 'into', [['', 'This volume'], ['new', 'A new volume']]) : ''}
      ${values.into ? html`${field('Name', values, 'as', { isRequired: true })}<p>This restores ${words} to a new volume. ${nameOf(volume)} isn’t changed.</p>`
      : html`<p>${mark('warning', warning())}</p>
        <p>Apps that use it will stop briefly. The current data is kept on its node for 7 days.</p>
        ${others.length || source.copy ? tick('Only this volume', values, 'only') : ''}`}`,
    command: () => `pontoon volume restore ${quote(volume.name)}${inNamespace(volume.namespace)}${flags({ ...options(), copy: '', snapshot: source.copy ?? '', only: '' })}${options().only ? ' --only' : ''}`,
    async run(report) {
      const path = `volumes/${encodeURIComponent(volume.namespace)}/${encodeURIComponent(volume.name)}/restore`;
      await work(adminPath(path, options()), undefined, report);
      return values.into ? `Created the volume ${values.as}` : `Restored ${nameOf(volume)}`;
    },
  };
}
