// An open stack: its buttons and its tabs.

import { request } from '../api/http.js';
import { may, pathOf } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { argumentOf, changeStack, deployChange, deploymentRef, randomText } from '../api/stacks.js';
import { age, bytes, date } from '../core/format.js';
import { lazy } from '../core/frame.js';
import { html } from '../core/html.js';
import { CLOSED, go, linkOpen, linkWith } from '../core/route.js';
import { cause } from '../detail/cause.js';
import { facts, mono, note, rowButtons, scrolling, section, table } from '../detail/frame.js';
import { backUpButton } from '../detail/volume.js';
import { backupOf } from '../parts/backups.js';
import { actionButton } from '../parts/dialog.js';
import { grid } from '../parts/grid.js';
import { awaited, nameOf, nodeLink, none, refLink } from '../parts/pieces.js';
import { changesOf, timeline } from '../views/changes.js';
import { COLUMNS, name as nameColumn } from '../views/columns.js';
import { openStack } from './change.js';
import { progress, stackDeployments } from './deployments.js';
import { stackDomains } from './domains.js';
import { drift } from './drift.js';
import { stackFile } from './file.js';
import { changeRepository } from './git.js';
import { approval, stackGrants } from './grants.js';
import { stackVariables } from './variables.js';

/** @import { View } from '../core/html.js' */
/** @import { Lists } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */
/** @typedef {Lists['stacks']} StackRow */

const UNSEEN = 'Your roles do not include them.';

/** @param {string} kind @param {StackRow} row */
const mayList = (kind, { namespace }) => may('list', { kind, namespace, name: '' });

/** @param {StackRow} row @returns {{buttons: View, views: Record<string, () => View>}} */
export function stackParts(row) {
  const { open, isMissing, error } = openStack(row);
  const waits = () => scrolling(isMissing ? note('It has been deleted.') : awaited(error));
  const body = (/** @type {(open: OpenStack) => View} */ view) => () => (open ? scrolling(view(open)) : waits());
  const actions = [
    open?.mayEdit && redeploy(open), open?.mayEdit && open.stack.spec.git && changeRepository(open), may('delete', row) && remove(row)];
  return {
    buttons: actions.map((action) => (action ? actionButton(action) : '')),
    views: {
      Overview: () => scrolling(overview(row, open)),
      File: () => (open ? stackFile(open) : waits()),
      Variables: body(stackVariables),
      Domains: body(stackDomains),
      Volumes: () => scrolling(volumes(row)),
      Grants: body(stackGrants),
      ...(may('list', deploymentRef(row.namespace)) && { Deployments: body(stackDeployments) }),
      ...(may('get', { kind: 'Pod', namespace: row.namespace, name: '' }, 'log') && {
        Logs: () => lazy('logs', () => import('../detail/logs.js'), (module) => module.logs(row)),
      }),
    },
  };
}

/** @param {string} url */
const urlLink = (url) => (/^https?:\/\/[^*]+$/.test(url) ? html`<a href=${url} target="_blank" rel="noreferrer">${url}</a>` : url);

/** @param {StackRow} row @param {OpenStack | undefined} open */
function overview(row, open) {
  const { git, version } = open?.stack.spec ?? {};
  const changes = changesOf(row);
  const services = grid({
    id: 'its-services', label: 'Its services', rowsMax: 10,
    columns: [
      { ...nameColumn('Service', (app) => html`<b>${nameOf(app).replace(`${row.name}_`, '')}</b>`), width: 120, grow: 1 },
      ...COLUMNS.apps.filter(({ title }) => ['Status', 'Image'].includes(title))],
    rows: (window) => rowsOf('itsApps', 'apps', { of: row, ...window }),
    empty: () => note(mayList('Deployment', row) ? 'None runs yet.' : UNSEEN),
  });
  return html`${cause(row)}${open && [approval(open), drift(open), progress(open, !row.cause)]}
    ${row.urls.length ? section('Addresses', html`<ul class="long">${row.urls.map((url) => html`<li class="address">${urlLink(url)}</li>`)}</ul>`) : ''}
    ${section('Services', services)}
    ${section('Details', facts([
      ['Running', row.current ? html`<a href=${linkWith({ tab: 'deployments', number: String(row.current) })}>Deployment ${row.current}</a>` : undefined],
      ['Repository', mono(git?.url ?? row.repository)],
      ['Branch', git && (mono(git.branch) || 'the default')],
      ['Commit', mono(version?.commit?.slice(0, 12))],
      ['Created', row.created && `${date(row.created)}, ${age(row.created)} ago`],
    ]))}
    ${changes.total ? section('Changed in the last hour', timeline(changes, true)) : ''}`;
}

/** @param {StackRow} row */
function volumes(row) {
  const { rows, asked, error } = rowsOf('itsVolumes', 'volumes', { of: row, limit: 100, sort: 'name' });
  if (!mayList('PersistentVolumeClaim', row)) return section('Volumes', note(UNSEEN));
  if (!rows.length) return asked && !error ? section('Volumes', note('It has none. What its services write ends with their tasks.')) : awaited(error);
  const measure = rows.every((volume) => volume.docker) ? 'Used' : 'Size';
  return section('Volumes', table(['Volume', 'Node', measure, 'Backup', ''], rows.map((volume) => [
    refLink(volume), nodeLink(volume.node), volume.size === undefined ? none : bytes(volume.size), backupOf(volume.backup),
    rowButtons(backUpButton(volume, nameOf(volume)),
      volume.backup?.at ? html`<a class="button" href=${linkOpen(volume)} aria-label="Backups of ${nameOf(volume)}">Backups</a>` : '')])));
}

/** @param {OpenStack} open @returns {Action} */
const redeploy = (open) => ({
  label: 'Redeploy', title: `Deploy ${open.name} again`,
  body: () => html`<p>${open.stack.spec.git ? 'The newest commit is built again.' : 'The tags of its images are looked up again.'}
    Only services whose image or settings differ are replaced.</p>`,
  command: () => `pontoon stack redeploy ${argumentOf(open)}`,
  async run() {
    if (open.stack.spec.git) await changeStack(open, ({ git }) => git && (git.request = randomText()));
    else await deployChange(open, () => undefined);
    open.reload();
    return `${open.name} is being deployed`;
  },
});

/** @param {StackRow} row @returns {Action} */
const remove = (row) => ({
  label: 'Delete', title: `Delete ${row.name}?`, isDangerous: true,
  body: () => html`<p>Its services stop. Its file, variables, deployments and builds are deleted, and this cannot be undone.
    Its volumes stay, so note any password that their data needs.</p>`,
  command: () => `pontoon stack rm ${argumentOf(row)}`,
  async run() {
    await request(pathOf(row), { method: 'DELETE', accept: [404] });
    go(linkWith(CLOSED));
    return `Removing ${row.name}`;
  },
});
