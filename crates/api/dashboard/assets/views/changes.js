// What has changed in the last hour, on one line of time.

import { rowsOf } from '../api/live.js';
import { date, duration, number, time } from '../core/format.js';
import { loading } from '../core/frame.js';
import { html, repeat } from '../core/html.js';
import { linkOpen, route } from '../core/route.js';
import { failure, fullName } from '../parts/pieces.js';

/** @import { Lists, Ref } from '../api/types.js' */

/** A change is a suspect if a failure follows it within this many seconds. */
const SUSPECT_SECONDS = 600;

/** @param {Ref} [of] Only this object's. */
export function changesOf(of) {
  const query = of ? { of, limit: 50 } : { namespace: route.params.ns, limit: 16 };
  return rowsOf(of ? 'ownChanges' : 'changes', 'changes', query);
}

/**
 * @param {import('../api/live.js').Rows<Lists['changes']>} changes @param {boolean} withNames
 * @param {number} [failedAt] When the object began to fail.
 */
export function timeline({ rows, total, asked, error }, withNames, failedAt = 0) {
  if (error) return failure(error);
  if (!total) return asked ? html`<p class="note">Nothing has changed in the last hour.</p>` : loading;
  const suspect = rows.find((row) => row.at <= failedAt && failedAt - row.at <= SUSPECT_SECONDS);
  const remark = (/** @type {Lists['changes']} */ row) => [row.user && `by ${row.user}`, row.commit,
    row === suspect && `${failedAt > row.at ? duration(failedAt - row.at) : 'just'} before the failure`].filter(Boolean).join(' · ');
  const entry = (/** @type {Lists['changes']} */ row) => html`<li>
    <time title=${date(row.at)}>${time(row.at)}</time>
    <span class="dot"></span>
    <div>${withNames ? html`<a class="name" href=${linkOpen(row)}>${row.kind === 'Node' ? html`<span class="quiet">node </span>` : ''}${fullName(row)}</a> ` : ''}
      <span>${row.status}</span>${remark(row) && html`<small>${remark(row)}</small>`}</div>
  </li>`;
  return html`<ol class="timeline">${repeat(rows, (row) => row.id, entry)}</ol>
    ${total > rows.length ? html`<p class="note">and ${number(total - rows.length)} earlier</p>` : ''}`;
}
