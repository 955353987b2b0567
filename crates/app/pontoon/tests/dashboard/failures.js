// Journeys in which machines lose their power.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, PHONE, rows, sees, visit, WIDE } from './browser.js';
import { apply, get, kubectl, pontoon, powerOff, until } from './cluster.js';
import { deployment, namespace, object, ready, shell, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

const OUTAGE = 'outage';

/** Two apps on node c, of which one has a volume, and a budget that keeps the other there. */
async function fillNode() {
  const preference = { matchFields: [{ key: 'metadata.name', operator: 'In', values: ['c'] }] };
  const affinity = { nodeAffinity: { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, preference }] } };
  const volumes = [{ name: 'data', persistentVolumeClaim: { claimName: 'ledger' } }];
  const keeper = {
    ...shell('[ -e /data/file ] || hostname > /data/file; exec sleep 86400'), resources: {},
    volumeMounts: [{ name: 'data', mountPath: '/data' }], readinessProbe: { exec: { command: ['cat', '/data/file'] }, periodSeconds: 1 },
  };
  await apply(
    namespace(OUTAGE),
    object('PersistentVolumeClaim', 'ledger', { spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '16Mi' } } } }, 'v1', OUTAGE),
    deployment('keeper', 1, keeper, { affinity, volumes }, OUTAGE),
    deployment('mover', 1, { resources: {} }, { affinity }, OUTAGE),
    object('PodDisruptionBudget', 'stay', { spec: { minAvailable: 1, selector: { matchLabels: { app: 'mover' } } } }, 'policy/v1', OUTAGE),
  );
  await Promise.all([ready('keeper', 1, OUTAGE), ready('mover', 1, OUTAGE)]);
  /** @type {{items: {spec: {nodeName: string}}[]}} */
  const { items } = await get(`pods -n ${OUTAGE}`);
  assert.deepEqual(items.map((pod) => pod.spec.nodeName), ['c', 'c']);
  await pontoon('volume', 'snapshot', 'ledger', '-n', OUTAGE, '--node', 'a');
}

const ledger = () => kubectl(`exec deployment/keeper -n ${OUTAGE} -- cat /data/file`);

/** @param {Page} page */
async function drainAndResume(page) {
  const dialog = page.getByRole('dialog');
  await page.setViewportSize(PHONE);
  await visit(page, 'nodes?open=Node//c');
  await button(details(page), 'Drain').click();
  await sees(dialog, /mover-.*volumes stay on the node.*ledger/s);
  await audit(page, 'a drain');
  await button(dialog, 'Drain').dblclick();
  await sees(dialog.getByRole('status'), /pods? to stop/);

  await page.setViewportSize(WIDE);
  await page.reload();
  await sees(details(page).getByRole('status'), /outage\/mover-.*budget stay/);
  await sees(details(page), 'Ready,Cordoned');
  await kubectl(`delete poddisruptionbudget stay -n ${OUTAGE}`);
  await sees(details(page), 'Ready,Drained');
  await button(details(page), 'Resume').click();
  await confirm(page, 'Resume');
  // The button that had the focus is gone.
  await button(details(page), 'Drain').waitFor();
  await page.locator('#detail:focus-within').waitFor();
  for (const change of ['cordoned', 'drained', /mover-\S+ moved from c to [ab]/, 'activated']) await sees(details(page).locator('.timeline'), change);
  assert.equal((await pontoon('operations')).match(/drain node c/g)?.length, 1);
}

/** @param {Page} page */
async function recoverAndRemove(page) {
  const dialog = page.getByRole('dialog');
  await visit(page, `apps/volumes?ns=${OUTAGE}`);
  await rows(page).filter({ hasText: /ledger.*Node lost/s }).click();
  await button(details(page), 'Recover').click();
  await sees(dialog.getByRole('row'), /outage\/ledger.*from a snapshot/s);
  assert.ok(await button(dialog, 'Recover').isDisabled());
  await audit(page, 'a recovery');
  await dialog.getByLabel('The server is powered off').check();
  await button(dialog, 'Recover').click();
  await sees(dialog.getByRole('row'), /outage\/ledger.*Recovered on [ab]/s);
  await confirm(page, 'Done');

  await visit(page, '?ns=');
  await rows(page).filter({ has: page.getByRole('gridcell', { name: 'Node', exact: true }), hasText: 'out of service' }).click();
  await audit(page, 'a lost node');
  await button(details(page), 'Remove').click();
  await sees(dialog, /Afterwards, .*manager/);
  await confirm(page, 'Remove');
  assert.equal((await get('nodes')).items.length, 2);
}

/** Node b is one of the two remaining managers. @param {Page} page */
async function loseQuorum(page) {
  const dialog = page.getByRole('dialog');
  await visit(page, 'setup');
  await button(page, 'Add a silence').click();
  await dialog.getByLabel('Comment').fill('new disks');
  await powerOff('b');
  await sees(dialog.getByRole('status'), 'until the managers have a quorum');
  assert.ok(await button(dialog, 'Silence').isDisabled());
  // As if the user had been a moment faster than the banner.
  await dialog.locator('form').evaluate((/** @type {HTMLFormElement} */ form) => form.requestSubmit());
  await sees(dialog.getByRole('alert'), /quorum/i);
  assert.doesNotMatch(await dialog.innerText(), /may not have been saved/);
  assert.equal(await dialog.getByLabel('Comment').inputValue(), 'new disks');
  await confirm(page, 'Cancel');

  await page.goto(new URL(`/ui/apps?open=Deployment/${OUTAGE}/mover&tab=yaml`, page.url()).href);
  await sees(page.getByRole('alert'), 'No quorum: b is missing');
  await sees(details(page).locator('.source'), 'replicas: 1');
  await button(details(page), 'Scale').and(page.locator(':disabled')).waitFor();
  await audit(page, 'no quorum');
}

/** No journey can follow this one, which leaves one manager. @param {Page} page */
export async function aNodeIsDrainedAndLostAndThenTheQuorum(page) {
  await fillNode();
  const data = await ledger();
  await drainAndResume(page);
  await powerOff('c');
  await recoverAndRemove(page);
  assert.equal(await until('the app has its volume again', ledger), data);
  await loseQuorum(page);
}

/** @param {Page} page */
export async function onePressGoesOnAtAnotherManager(page) {
  await shop();
  await page.goto(new URL('/ui/apps?q=orders', page.url()).href);
  await sees(rows(page), 'shop/orders');
  await powerOff('a');
  await sees(page.locator('.banner'), /Disconnected from manager a\.\s+Showing data from \d/);
  await audit(page, 'cut off');
  await page.getByRole('link', { name: 'Switch to b' }).click();
  await page.locator('.pulse[title="Manager b"]').filter({ hasText: 'Live' }).waitFor();
  await sees(rows(page), 'shop/orders');
  assert.equal(await page.getByLabel('Filter apps').inputValue(), 'orders');
}
