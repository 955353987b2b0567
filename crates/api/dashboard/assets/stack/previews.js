// The previews of a stack.

import { inNamespace } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { quote } from '../core/format.js';
import { html } from '../core/html.js';
import { linkOpen } from '../core/route.js';
import { note, section, table } from '../detail/frame.js';
import { commitLabel } from '../parts/commit.js';
import { mark } from '../parts/icons.js';
import { ago, none, statusOf, urlLink } from '../parts/pieces.js';

/** @import { Stack } from '../api/stacks.js' */
/** @import { Lists } from '../api/types.js' */

/** @param {Lists['stacks']} row @param {Stack | undefined} stack */
export function stackPreviews(row, stack) {
  if (row.preview) return '';
  const previews = rowsOf('itsPreviews', 'stacks', { of: row, sort: 'name', limit: 100 }).rows.filter((its) => its.preview);
  if (!previews.length) return stack ? section('Previews', note(advice(row, stack))) : '';
  return section('Previews', table(['Preview', 'Status', 'URL', 'Last deploy'], previews.map((preview) => [
    html`<a class="long" href=${linkOpen(preview)}>${preview.preview?.name}</a>`,
    mark(preview.state, statusOf(preview)),
    preview.urls.length ? preview.urls.map((url) => html`<div class="long">${urlLink(url, url.replace(/^https?:\/\//, ''))}</div>`) : none,
    html`${preview.release?.commit && commitLabel(preview.release.commit)}<small>${ago(preview.release?.at, ' ago')}</small>`,
  ])));
}

/** @param {Lists['stacks']} row @param {Stack} stack */
function advice({ namespace, name }, { spec: { previews } }) {
  if (!previews) {
    return html`Previews are off. To try each branch at its own URL, run
      <code>pontoon preview enable --stack ${quote(name)}${inNamespace(namespace)} --domain DOMAIN</code>.`;
  }
  return previews.branches?.length
    ? html`No previews. Push a branch that matches <code>${previews.branches.join(', ')}</code> to create one.`
    : html`No previews. To create one, run <code>pontoon deploy --preview NAME</code> in your project directory.`;
}
