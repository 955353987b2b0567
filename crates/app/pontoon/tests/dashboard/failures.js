// Journeys in which machines lose their power.

import assert from 'node:assert/strict';

import { audit, button, details, rows, sees, visit } from './browser.js';
import { apply, get, powerOff } from './cluster.js';
import { deployment, ready, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

/** @param {Page} page */
export async function aLostNodeSaysWhereItsPodsWent(page) {
  await shop();
  const preference = { matchFields: [{ key: 'metadata.name', operator: 'In', values: ['c'] }] };
  const nodeAffinity = { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, preference }] };
  await apply(deployment('mover', 1, { resources: {} }, { affinity: { nodeAffinity } }));
  await ready('mover', 1);
  assert.equal((await get('pods -n shop -l app=mover')).items[0].spec.nodeName, 'c');
  await visit(page, '');
  await powerOff('c');
  await rows(page).filter({ has: page.getByRole('gridcell', { name: 'Node', exact: true }) }).click();
  await sees(details(page).getByRole('region', { name: 'Cause' }).getByRole('row').filter({ hasText: 'mover' }), /from c to [ab]/);
  await audit(page, 'a lost node');
}

/** @param {Page} page */
export async function withoutAQuorumItStillReads(page) {
  await shop();
  await visit(page, 'apps?open=Deployment/shop/orders');
  await button(details(page), 'Scale').and(page.locator(':enabled')).waitFor();
  await powerOff('b');
  await powerOff('c');
  await sees(page.getByRole('alert'), 'No quorum: b and c are missing');
  await rows(page).filter({ hasText: 'shop/web' }).click();
  await button(details(page), 'Scale').and(page.locator(':disabled')).waitFor();
  await page.reload();
  await details(page).getByRole('link', { name: 'YAML' }).click();
  await sees(details(page).locator('.source'), 'replicas: 4');
  await button(page, 'Edit').and(page.locator(':disabled')).waitFor();
  await audit(page, 'no quorum');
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
