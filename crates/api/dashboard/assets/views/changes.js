// What has changed in the last hour, on one line of time.

import { rowsOf } from '../api/live.js';
import { date, number, time } from '../core/format.js';
import { loading } from '../core/frame.js';
import { html, repeat } from '../core/html.js';
import { linkOpen, route } from '../core/route.js';
import { shape } from '../parts/icons.js';
import { failure, fullName } from '../parts/pieces.js';

/** @import { Lists, Ref } from '../api/types.js' */

/** @param {Ref} [of] Only this object's. */
export function changesOf(of) {
  const query = of ? { of, limit: 50 } : { namespace: route.params.ns, limit: 16 };
  return rowsOf(of ? 'ownChanges' : 'changes', 'changes', query);
}

/** @param {import('../api/live.js').Rows<Lists['changes']>} changes @param {boolean} withNames */
export function timeline({ rows, total, asked, error }, withNames) {
  if (error) return failure(error);
  if (!total) return asked ? html`<p class="note">Nothing has changed in the last hour.</p>` : loading;
  const entry = (/** @type {Lists['changes']} */ row) => html`<li>
    <time title=${date(row.at)}>${time(row.at)}</time>
    ${row.state === 'fine' ? html`<span class="dot"></span>` : shape(row.state)}
    <div>${withNames ? html`<a class="name" href=${linkOpen(row)}>${row.kind === 'Node' ? html`<span class="quiet">node </span>` : ''}${fullName(row)}</a> ` : ''}
      <span>${row.status}</span>${row.note && html`<small>${row.note}</small>`}</div>
  </li>`;
  return html`<ol class="timeline">${repeat(rows, (row) => row.id, entry)}</ol>
    ${total > rows.length ? html`<p class="note">and ${number(total - rows.length)} earlier</p>` : ''}`;
}
