// A stack's volumes, and their backups.

import { isAdministrator } from '../api/admin.js';
import { may } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { claimsIn } from '../api/volumes.js';
import { bytes } from '../core/format.js';
import { html } from '../core/html.js';
import { linkOpen } from '../core/route.js';
import { note, rowButtons, section, table } from '../detail/frame.js';
import { backUpButton, neededBy, nodeOf } from '../detail/volume.js';
import { backupOf } from '../parts/backups.js';
import { mark } from '../parts/icons.js';
import { ago, awaited, nameOf, none, refLink, statusOf } from '../parts/pieces.js';

/** @import { Lists } from '../api/types.js' */

export const UNSEEN = 'You don’t have permission to view these.';

/** @param {Lists['stacks']} row */
const volumesOf = (row) => rowsOf('itsVolumes', 'volumes', { of: row, limit: 100, sort: 'name' });

/** @param {Lists['stacks']} row */
export function stackVolumes(row) {
  const { rows, asked, error } = volumesOf(row);
  if (!may('list', claimsIn(row.namespace))) return section('Volumes', note(UNSEEN));
  if (!rows.length) return asked && !error ? section('Volumes', note('No volumes. Files that your services write are lost when a replica is replaced.')) : awaited(error);
  const measure = rows.every((volume) => volume.docker) ? 'Used' : 'Size';
  return section('Volumes', table(['Volume', 'Status', 'Node', measure, 'Needed by', 'Backup', ''], rows.map((volume) => [
    refLink(volume), mark(volume.state, statusOf(volume)), nodeOf(volume), volume.size === undefined ? none : bytes(volume.size),
    neededBy(volume) ?? none, backupOf(volume.backup),
    rowButtons(backUpButton(volume, nameOf(volume)),
      html`<a class="button" href=${linkOpen(volume)} aria-label="Restore points of ${nameOf(volume)}">Restore points</a>`)])));
}

/** For the overview. @param {Lists['stacks']} row */
export function stackBackups(row) {
  const { rows, asked, error } = volumesOf(row);
  if (!asked || error) return '';
  if (!rows.length) return section('Backups', note('Nothing to back up. To keep data between deploys, add a volume to your Compose file.'));
  return section('Backups', table(['Volume', 'Last backup', ''], rows.map((volume) =>
    [refLink(volume), lastBackup(volume), rowButtons(backUpButton(volume, nameOf(volume)))])));
}

/** @param {Lists['volumes']} volume */
function lastBackup({ backup }) {
  if (!backup) return none;
  const { protection, at } = backup;
  if (protection === 'backups') return at ? ago(at, ' ago') : mark('pending', 'Waiting for the first backup');
  const last = at ? html`<small>Last backup: ${ago(at, ' ago')}</small>` : '';
  if (protection === 'optedOut') return html`<span class="quiet">Excluded from backups</span>${last}`;
  return html`${mark('warning', at ? 'Backups are off' : 'Never backed up')}
    ${last}${isAdministrator() === false ? html`<small>Ask an administrator to turn on backups.</small>` : ''}`;
}
