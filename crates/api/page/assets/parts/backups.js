// The state of backups: of the cluster in one line, and of a volume in a cell and in a section.

import { age, date } from '../core/format.js';
import { html } from '../core/html.js';
import { linkTo } from '../core/route.js';
import { ago, command, none } from './pieces.js';

/** @import { Cluster, Lists } from '../api/types.js' */
/** @typedef {NonNullable<Lists['volumes']['backup']>} Backup */

const SETUP = 'pontoon backup setup TARGET';
const WORDS = { backups: 'pending', copies: 'none', optedOut: 'opted out', unprotected: 'none' };

/** @param {NonNullable<Cluster['backups']>} backups */
export function backupsOfCluster({ schedule, note }) {
  const last = schedule?.at ? html`the last is ${ago(schedule.at)} old` : 'the first is pending';
  const state = schedule && !schedule.isOff
    ? html`Backups go to <code>${schedule.target}</code>; ${last}.`
    : html`No backups are taken; <code>${schedule ? 'pontoon backup setup' : SETUP}</code> starts them.`;
  return html`<p class="note backups">${state} ${note ? html`<a href=${linkTo('apps/volumes')}>${note}</a>.` : ''}</p>`;
}

/** @param {Backup | undefined} backup */
export function backupOf(backup) {
  if (!backup) return none;
  return backup.at ? ago(backup.at, ' old') : html`<span class="quiet">${WORDS[backup.protection]}</span>`;
}

/** @param {Backup} backup */
export function backupsOfVolume({ protection, at, snapshot }) {
  const last = at ? html`The last is <code>${snapshot}</code>, of ${date(at)}, ${age(at)} ago.` : 'It has none yet.';
  if (protection === 'backups') return html`<p class="note">${last}</p>`;
  if (protection === 'optedOut') return html`<p class="note">It has opted out. ${at ? last : ''}</p>`;
  return html`<p class="note">It is not backed up. ${at ? last : ''} This shows why, and how to start:</p>
    ${command('pontoon backup status')}`;
}
