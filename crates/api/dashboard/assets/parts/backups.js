// The state of backups: of the cluster in one line, and of a volume in a cell.

import { html } from '../core/html.js';
import { linkTo } from '../core/route.js';
import { ago, none } from './pieces.js';

/** @import { Cluster, Lists } from '../api/types.js' */
/** @typedef {NonNullable<Lists['volumes']['backup']>} Backup */

const WORDS = { backups: 'pending', copies: 'none', optedOut: 'opted out', unprotected: 'none' };

/** @param {NonNullable<Cluster['backups']>} backups */
export function backupsOfCluster({ schedule, note }) {
  const last = schedule?.at ? html`the last backup is ${ago(schedule.at)} old` : 'the first backup is pending';
  const state = schedule && !schedule.isOff
    ? html`Backups go to <code>${schedule.target}</code>; ${last}.`
    : html`Backups are off; <a href=${linkTo('setup/backups')}>set them up</a>.`;
  return html`<p class="note backups">${state} ${note ? html`<a href=${linkTo('apps/volumes')}>${note}</a>.` : ''}</p>`;
}

/** @param {Backup | undefined} backup */
export function backupOf(backup) {
  if (!backup) return none;
  return backup.at ? ago(backup.at, ' old') : html`<span class="quiet">${WORDS[backup.protection]}</span>`;
}
