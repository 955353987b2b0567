// What the overview of a custom object has: its conditions, what it owns, and its columns.

import { listOf } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { count } from '../core/format.js';
import { html } from '../core/html.js';
import { refText } from '../core/route.js';
import { shape } from '../parts/icons.js';
import { ago, kindWord, none, refLink } from '../parts/pieces.js';
import { cell, kindOf } from '../views/custom.js';
import { mono, section, table } from './frame.js';

/** @import { Lists } from '../api/types.js' */
/** @import { Facts, Parts } from './overview.js' */

const OWNED_MAX = 20;

/** @param {Lists['custom']} row @returns {Parts} */
export function customParts(row) {
  const [kind] = kindOf('itsKind', row.kind).rows;
  const owner = row.owner && { ...row.owner, namespace: row.namespace };
  /** @type {Facts} */
  const columns = kind?.columns.map((column, at) => [column.name, cell(row.cells[at])]) ?? [];
  return {
    first: html`${conditions(row)}${owned(row)}`,
    facts: [
      ...columns,
      ['Owner', owner && html`<span class="tags">${listOf(owner.kind) ? refLink(owner) : html`<span>${owner.name}</span>`}
        <span class="quiet">${kindWord(owner)}</span></span>`],
      ['API version', mono(kind && `${kind.group}/${row.version}`)],
    ],
  };
}

/** @param {Lists['custom']} row */
function conditions(row) {
  if (!row.conditions.length) return '';
  const rows = row.conditions.map(({ type, parent, status, reason, message, since }) => [
    html`<b>${type}</b>${parent && html` <span class="quiet">at ${parent}</span>`}`, status, reason || none,
    message ? html`<span class="message">${message}</span>` : none, since ? html`<span class="unbroken">${ago(since)}</span>` : none,
  ]);
  return section('Conditions', table(['Type', 'Status', 'Reason', 'Message', 'Since'], rows));
}

/** Operators often have the real cause in an object that they have made for this one. @param {Lists['custom']} row */
function owned(row) {
  const { rows, total } = rowsOf('itsObjects', 'custom', { of: row, limit: OWNED_MAX });
  const entries = rows.filter((its) => refText(its) !== refText(row)).map((its) => html`<li>
    <span class="quiet">${kindWord(its)}</span>${shape(its.state)}${refLink(its)}<span class="quiet message">${its.cause ?? its.status}</span></li>`);
  if (!entries.length) return '';
  return section('Owned objects', html`<ul class="related">${entries}</ul>
    ${total > rows.length ? html`<p class="note">and ${count(total - 1 - entries.length, 'other')}</p>` : ''}`);
}
