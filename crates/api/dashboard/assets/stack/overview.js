// The first tab of a stack: what is wrong, its traffic, and what belongs to it.

import { may, stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { mayReadTraffic } from '../api/traffic.js';
import { age, date } from '../core/format.js';
import { lazy } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkWith } from '../core/route.js';
import { cause } from '../detail/cause.js';
import { facts, mono, note, section } from '../detail/frame.js';
import { commitLine } from '../parts/commit.js';
import { grid } from '../parts/grid.js';
import { nameOf, refLink, urlLink } from '../parts/pieces.js';
import { changesOf, timeline } from '../views/changes.js';
import { COLUMNS, name as nameColumn } from '../views/columns.js';
import { databaseSummary } from './databases.js';
import { progress } from './deployments.js';
import { drift } from './drift.js';
import { approval } from './grants.js';
import { jobRuns } from './jobs.js';
import { stackPreviews } from './previews.js';
import { stackBackups, UNSEEN } from './volumes.js';

/** @import { Lists } from '../api/types.js' */
/** @import { OpenStack } from './change.js' */

/** @param {Lists['stacks']} row @param {OpenStack | undefined} open */
export function stackOverview(row, open) {
  const changes = changesOf(row);
  // The list of services only has the rows in sight.
  const all = rowsOf('allItsApps', 'apps', { of: row, sort: 'name' });
  return html`${cause(row)}${open && [approval(open), drift(open), progress(open)]}
    ${row.urls.length ? section('Addresses', html`<ul class="long">${row.urls.map((url) => html`<li class="address">${urlLink(url)}</li>`)}</ul>`) : ''}
    ${traffic(row)}
    ${section('Services', services(row))}
    ${open ? databaseSummary(open) : ''}
    ${all.asked && !all.error ? jobRuns(row, all.rows) : ''}
    ${stackPreviews(row, open?.stack)}
    ${stackBackups(row)}
    ${section('Details', details(row, open))}
    ${changes.total ? section('Changed in the last hour', timeline(changes, true)) : ''}`;
}

/** @param {Lists['stacks']} row */
function traffic(row) {
  if (!row.current || !mayReadTraffic(row.namespace)) return '';
  if (!row.urls.some((url) => url.startsWith('http'))) {
    return section('Traffic', note(html`To see requests, errors and latency here, <a href=${linkWith({ tab: 'domains' })}>add a domain</a>.`));
  }
  return lazy('traffic', () => import('./traffic.js'), (module) => module.stackTraffic(row));
}

/** @param {Lists['stacks']} row */
const services = (row) => grid({
  id: 'its-services', label: 'Stack services', rowsMax: 10,
  columns: [
    { ...nameColumn('Service', (app) => html`<b>${nameOf(app).replace(`${row.name}_`, '')}</b>`), width: 120, grow: 1 },
    ...COLUMNS.apps.filter(({ title }) => ['Status', 'Version'].includes(title))],
  rows: (window) => rowsOf('itsApps', 'apps', { of: row, ...window }),
  empty: () => note(may('list', { kind: 'Deployment', namespace: row.namespace, name: '' }) ? 'No services are running yet.' : UNSEEN),
});

/** @param {Lists['stacks']} row @param {OpenStack | undefined} open */
function details(row, open) {
  const { git, version } = open?.stack.spec ?? {};
  return facts([
    [version?.stopped ? 'Stopped by' : 'Running', row.current ? html`<a href=${linkWith({ tab: 'deployments', number: String(row.current) })}>Deployment ${row.current}</a>` : undefined],
    ['Commit', commitLine(row.release?.commit)],
    ['Preview of', row.preview && refLink(stackRef({ namespace: row.namespace, name: row.preview.parent }))],
    ['Stays awake', open?.stack.status?.sleepObstacle || undefined],
    ['Repository', mono(git?.url ?? row.repository)],
    ['Branch', git && (mono(git.branch) || 'the default')],
    ['Created', row.created && `${date(row.created)}, ${age(row.created)} ago`],
  ]);
}
