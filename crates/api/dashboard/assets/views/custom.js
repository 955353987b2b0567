// The custom kinds, and the objects of one of them in the columns of its definition.

import { kindRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { date, duration, now, number, seconds } from '../core/format.js';
import { html } from '../core/html.js';
import { linkOpen, linkTo, route } from '../core/route.js';
import { grid } from '../parts/grid.js';
import { icon } from '../parts/icons.js';
import { command, empty, kindWord, nameOf, none } from '../parts/pieces.js';
import { isFiltered, listQuery, noMatch, toolbar, whole } from '../parts/toolbar.js';
import { created, name, several, status } from './columns.js';

/** @import { Rows } from '../api/live.js' */
/** @import { Column, Grid } from '../parts/grid.js' */
/** @import { Cell, Lists, Ref } from '../api/types.js' */

/** Columns of these names repeat what the status and the cause say. */
const REPEATS = /^(ready|status|message|reason)$/i;

/** @type {Column<Lists['kinds']>[]} */
const KIND_COLUMNS = [
  {
    title: 'Kind', width: 190, grow: 2, sort: 'name', isLink: true,
    cell: (row) => html`<span><b>${nameOf(row)}</b> <span class="status ${row.state}" title=${row.cause}>${row.status}</span></span>`,
  },
  { title: 'Objects', width: 80, sort: 'objects', isNumber: true, cell: (row) => (row.objects ? number(row.objects) : none) },
  { title: 'Group', width: 180, grow: 2, rank: 1, sort: 'group', cell: (row) => row.group },
  { title: 'Version', width: 96, rank: 2, cell: (row) => row.version },
  { title: 'Scope', width: 110, rank: 3, cell: (row) => (row.namespaced ? 'Namespace' : 'Cluster') },
  { title: 'Short names', width: 130, grow: 1, rank: 4, cell: (row) => several(row.shortNames, 'mono') },
];

/** A kind's row, with its columns. @param {string} slot @param {string} kind */
export const kindOf = (slot, kind) => rowsOf(slot, 'kinds', { of: kindRef(kind) });

/** A time counts in any column: kubectl cannot show a future `date`, so definitions call it a string. @param {Cell} value */
export function cell(value) {
  const text = String(value ?? '');
  const at = /^\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)$/.test(text) && seconds(text);
  if (!at) return text ? html`<span title=${text}>${text}</span>` : undefined;
  return html`<span title=${date(at)}>${at > now() + 2 ? `in ${duration(at - now())}` : `${duration(now() - at)} ago`}</span>`;
}

/** @param {Lists['kinds']} kind @returns {Column<Lists['custom']>[]} */
function columnsOf(kind) {
  const own = kind.columns.map((column, at) => {
    const isNumber = ['integer', 'number'].includes(column.type);
    const isText = column.type === 'string';
    return {
      title: column.name, sort: `cell${at}`, isNumber, grow: isText ? 1 : undefined,
      width: Math.min(240, Math.max(isText ? 120 : 96, 7 * column.name.length + 44)),
      rank: REPEATS.test(column.name) ? 5 : column.wide ? 4 : 2,
      cell: (/** @type {Lists['custom']} */ row) => cell(row.cells[at]) ?? none,
    };
  });
  /** @type {Column<Lists['custom']>} */
  const cause = {
    title: 'Cause', width: 220, grow: 4, rank: 1, sort: 'cause',
    cell: (row) => (row.cause ? html`<span class="cause" title=${row.cause}>${row.cause}</span>` : none),
  };
  return [{ ...name(nameOf(kind)), grow: 4 }, { ...status, title: 'State', width: 124 }, cause, ...own, { ...created, rank: 3 }];
}

/**
 * @template {'kinds' | 'custom'} L @param {L} list @param {Ref | undefined} of
 * @param {Omit<Grid<Lists[L]>, 'id' | 'rows'>} options
 */
function listing(list, of, options) {
  /** @type {Rows<Lists[L]>} */
  let result = whole([]);
  const rows = grid({
    ...options,
    id: `list-${list}${of ? `-${of.name.replace(/\W/g, '-')}` : ''}`,
    empty: () => (isFiltered() ? noMatch() : options.empty()),
    rows: (window) => (result = rowsOf('list', list, { of, namespace: route.params.ns, ...listQuery(), ...window })),
  });
  return html`${toolbar(of ? 'objects' : 'kinds', result)}${rows}`;
}

export function custom() {
  const { kind: wanted, ns } = route.params;
  if (!wanted) {
    return listing('kinds', undefined, {
      label: 'Custom kinds', columns: KIND_COLUMNS, link: linkOpen,
      empty: () => empty('No custom resources', 'Operators such as cert-manager add their own kinds. The kinds you have access to appear here.',
        command('kubectl get customresourcedefinitions')),
    });
  }
  const [kind] = kindOf('kind', wanted).rows;
  const word = kindWord({ ...kindRef(wanted), kind: wanted });
  return html`<nav class="folders kind" aria-label="Kinds"><a href=${linkTo('apps/custom')}>All kinds</a>${icon('right')}<b>${word}</b>
      ${kind && `${kind.group}/${kind.version}`}</nav>
    ${listing('custom', kindRef(wanted), {
      label: word, columns: kind ? columnsOf(kind) : [name(word)],
      empty: () => empty('No objects yet', `There is no ${word}${ns && kind?.namespaced ? ` in ${ns}` : ''}. To list its fields, run:`,
        kind ? command(`kubectl explain ${kind.definition}`) : ''),
    })}`;
}
