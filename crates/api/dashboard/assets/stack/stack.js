// An open stack: its buttons and its tabs.

import { request } from '../api/http.js';
import { may, pathOf } from '../api/kube.js';
import { argumentOf, deploymentRef, hasSource } from '../api/stacks.js';
import { lazy } from '../core/frame.js';
import { html } from '../core/html.js';
import { CLOSED, go, linkWith } from '../core/route.js';
import { note, scrolling } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { awaited } from '../parts/pieces.js';
import { openStack, withPlan } from './change.js';
import { stackDatabases } from './databases.js';
import { stackDeployments } from './deployments.js';
import { stackDomains } from './domains.js';
import { stackFile } from './file.js';
import { changeRepository } from './git.js';
import { stackGrants } from './grants.js';
import { stackOverview } from './overview.js';
import { stackUpdates } from './updates.js';
import { stackVariables } from './variables.js';
import { stackVolumes } from './volumes.js';

/** @import { View } from '../core/html.js' */
/** @import { Lists } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */
/** @typedef {Lists['stacks']} StackRow */

/** @param {StackRow} row @returns {{buttons: View, views: Record<string, () => View>}} */
export function stackParts(row) {
  const { open, isMissing, error } = openStack(row);
  const waits = () => scrolling(isMissing ? note('This stack was deleted.') : awaited(error));
  const body = (/** @type {(open: OpenStack) => View} */ view) => () => (open ? scrolling(view(open)) : waits());
  return {
    // Delete has a place of its own, so that it keeps the focus when the others appear.
    buttons: [open?.mayEdit ? editButtons(open) : '', may('delete', row) ? actionButton(remove(row)) : ''],
    views: {
      Overview: () => scrolling(stackOverview(row, open)),
      File: () => (open ? stackFile(open) : waits()),
      Variables: body(stackVariables),
      Domains: body(stackDomains),
      Databases: body(stackDatabases),
      Volumes: () => scrolling(stackVolumes(row)),
      Updates: body(stackUpdates),
      Grants: body(stackGrants),
      ...(may('list', deploymentRef(row.namespace)) && { Deployments: body(stackDeployments) }),
      ...(may('get', { kind: 'Pod', namespace: row.namespace, name: '' }, 'log') && {
        Logs: () => lazy('logs', () => import('../detail/logs.js'), (module) => module.logs(row)),
        Requests: () => lazy('requests', () => import('../history/request-search.js'), (module) => module.requestSearch(row)),
      }),
    },
  };
}

/** @param {OpenStack} open */
function editButtons(open) {
  const { git, version } = open.stack.spec;
  const actions = [redeploy(open), git && changeRepository(open), hasSource(version) && (version.stopped ? start(open) : stop(open))];
  return actions.map((action) => (action ? actionButton(action) : ''));
}

/** @param {OpenStack} open */
const redeploy = (open) => withPlan(open, {
  label: 'Redeploy', title: `Deploy ${open.name} again`,
  body: () => html`<p>${open.stack.spec.git ? 'The newest commit is built again. Only services whose image or settings differ are replaced.'
    : 'This checks each image tag for a newer image.'}</p>`,
  command: () => `pontoon stack redeploy ${argumentOf(open)}`,
  edit: () => 'redeploy',
});

/** @param {OpenStack} open */
const stop = (open) => withPlan(open, {
  label: 'Stop', title: `Stop ${open.name}?`, isDangerous: true,
  body: () => html`<p>This stops all replicas and takes the stack’s sites offline. Volumes, environment variables, domains and history are kept.</p>`,
  command: () => `pontoon stack stop ${argumentOf(open)}`,
  edit: () => 'stop',
  done: () => `Stopping ${open.name}`,
});

/** @param {OpenStack} open */
const start = (open) => withPlan(open, {
  label: 'Start', title: `Start ${open.name}`,
  command: () => `pontoon stack start ${argumentOf(open)}`,
  edit: () => 'start',
  done: () => `Starting ${open.name}`,
});

/** What a deletion does to the data. @param {OpenStack} [open] */
function aboutVolumes(open) {
  if (!open) return 'Only the volumes of previews are erased.';
  const { version, previews } = open.stack.spec;
  if (version.preview) return 'This stack is a preview, so its volumes are also erased.';

  const own = 'Its volumes and environment variables are kept for the next deploy of the same project.';
  return previews ? `${own} Previews and their volumes are erased.` : own;
}

/** @param {StackRow} row @returns {Action} */
const remove = (row) => ({
  label: 'Delete', title: `Delete ${row.name}?`, isDangerous: true,
  body: () => html`<p>This stops the stack’s services and deletes its Compose file, deployments and builds. This cannot be undone.
    ${aboutVolumes(openStack(row).open)}</p>`,
  command: () => `pontoon stack rm ${argumentOf(row)}`,
  async run() {
    await request(pathOf(row), { method: 'DELETE', accept: [404] });
    go(linkWith(CLOSED));
    return `Removing ${row.name}`;
  },
});
