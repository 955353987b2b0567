// Apps, and the lists of what belongs to them.

import { may, ownNamespace, stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { number } from '../core/format.js';
import { keep, lazy, redraw } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkTo, route, set } from '../core/route.js';
import { actionButton } from '../parts/dialog.js';
import { grid } from '../parts/grid.js';
import { tabs, toggle } from '../parts/pieces.js';
import { isFiltered, listQuery, noMatch, toolbar, whole } from '../parts/toolbar.js';
import { COLUMNS } from './columns.js';

/** @import { Column } from '../parts/grid.js' */
/** @import { Rows } from '../api/live.js' */
/** @import { Common } from '../api/types.js' */

const SECTIONS = /** @type {const} */ (['apps', 'stacks', 'pods', 'hosts', 'services', 'volumes', 'networks', 'configs', 'custom']);

/** @param {string} word */
const capital = (word) => word[0].toUpperCase() + word.slice(1);

export function apps() {
  const list = SECTIONS.find((section) => section === route.section) ?? 'apps';
  const hasStacks = list === 'stacks' || may('list', stackRef({ namespace: ownNamespace() }));
  const sections = SECTIONS.filter((section) => section !== 'stacks' || hasStacks).map((section) => ({
    title: capital(section), link: linkTo(section === 'apps' ? 'apps' : `apps/${section}`), isCurrent: section === list,
  }));
  const content = list === 'custom' ? lazy('custom', () => import('./custom.js'), (module) => module.custom())
    : list === 'volumes' && route.params.deleted ? lazy('deleted volumes', () => import('./deleted-volumes.js'), (module) => module.deletedVolumes())
      : listing(list);
  return html`${tabs('Lists', sections)}${content}`;
}

/** @param {Exclude<(typeof SECTIONS)[number], 'custom'>} list */
function listing(list) {
  const namespace = route.params.ns;
  const hasInternal = list === 'configs' || list === 'services';
  const query = { namespace, ...listQuery(), internal: (hasInternal && Boolean(route.params.internal)) || undefined };
  // Nothing stays selected that a filter has hidden.
  /** @type {Map<string, Common>} */
  const selection = keep(`selection ${list} ${namespace} ${query.filter} ${query.state}`, () => new Map());
  const kind = { pods: 'Pod', apps: 'Deployment', volumes: 'PersistentVolumeClaim' }[/** @type {string} */ (list)];
  const isSelectable = kind && may('delete', { kind, namespace: namespace ?? '', name: '' });
  /** @type {Rows<Common>} */
  let result = whole([]);
  const rows = grid({
    id: `list-${list}`,
    label: capital(list),
    columns: /** @type {Column<Common>[]} */ (COLUMNS[list]),
    selection: isSelectable ? selection : undefined,
    rows: (window) => (result = rowsOf('list', list, { ...query, ...window })),
    empty: () => (isFiltered() ? noMatch() : lazy('teach', () => import('./teach.js'), (module) => module.teach(list))),
  });
  const internal = hasInternal ? toggle('Show system resources', Boolean(query.internal), (isOn) => set({ internal: isOn ? '1' : '' })) : '';
  const deleted = list === 'volumes' ? html`<a class="button" href=${linkTo('apps/volumes', { deleted: '1' })}>Deleted volumes</a>` : '';
  return html`${toolbar(list, result, selection.size ? selected(selection) : internal || deleted)}${rows}`;
}

/** @param {Map<string, Common>} selection */
function selected(selection) {
  const clear = () => {
    selection.clear();
    redraw();
  };
  return html`<span role="status">${number(selection.size)} selected</span>
    <button class="plain" @click=${clear}>Clear</button>
    ${lazy('actions', () => import('../detail/actions.js'), (module) =>
      actionButton(module.remove([...selection.values()], clear)))}`;
}
