// Journeys from the first visit to the cause of a problem.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, freshPage, PHONE, rows, sees, signedIn, visit } from './browser.js';
import { get, kubectl, pontoon, until } from './cluster.js';
import { shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

export async function aLinkSignsInOnce() {
  const link = await pontoon('ui');
  const first = await freshPage();
  await first.goto(link);
  await sees(first.locator('.pulse'), 'Live');
  assert.equal(new URL(first.url()).hash, '');
  const fetched = await first.evaluate(() => performance.getEntries()
    .filter((entry) => entry.entryType === 'navigation' || entry.name.includes('/assets/'))
    .reduce((sum, entry) => sum + /** @type {PerformanceResourceTiming} */ (entry).encodedBodySize, 0));
  if (fetched) console.log(`the first visit takes ${fetched} bytes`);
  assert.ok(process.env.PONTOON_PAGE_ASSETS || (fetched > 0 && fetched <= 90_000), `the first visit takes ${fetched} bytes`);

  const second = await freshPage();
  await second.goto(link);
  await sees(second, 'This sign-in link didn’t work');
  await sees(second.locator('.command'), 'pontoon ui');
  await audit(second, 'the refusal');
}

/** @param {Page} page */
export async function onePressRunsHello(page) {
  await visit(page, 'apps?ns=default');
  await sees(page.locator('.empty'), 'pontoon deploy --image pontoon.local/hello --replicas 6 --port 8080');
  await audit(page, 'the empty list');
  await button(page, 'Run hello').click();
  await sees(details(page), '6/6 ready');
  await details(page).getByRole('row').filter({ hasText: 'Running' }).nth(5).waitFor();
  await get('service hello');
}

/** @param {Page} page */
async function seesEachNodesReason(page) {
  const reasons = details(page).getByRole('region', { name: 'Cause' }).locator('tbody tr');
  for (const node of ['a', 'b', 'c']) await sees(reasons.filter({ has: page.getByRole('link', { name: node, exact: true }) }), /cpu/i);
}

/** @param {Page} page */
export async function aPendingPodHasEachNodesReason(page) {
  await shop();
  await visit(page, '');
  await sees(rows(page), 'The queue has 4,810 undelivered messages.');
  await rows(page).filter({ hasText: 'shop/search' }).click();
  await seesEachNodesReason(page);
}

/** @param {Page} page */
export async function aCrashLoopLeadsToItsLastLines(page) {
  await shop();
  await visit(page, '');
  await rows(page).filter({ hasText: 'shop/payments' }).click();
  await sees(details(page).locator('pre'), 'FATAL password authentication failed');
  await details(page).getByRole('link', { name: 'Full log' }).click();
  await sees(page.getByRole('log'), 'FATAL password authentication failed');
}

export async function aPhoneWithAKeyboardFindsTheCause() {
  await shop();
  const page = await signedIn([], { viewport: PHONE, colorScheme: 'dark', forcedColors: 'active' });
  await sees(rows(page), 'shop/search');
  await audit(page, 'Now on a phone');
  await until('the list has the focus', async () => {
    await page.keyboard.press('Tab');
    return page.evaluate(() => document.activeElement?.id === 'problems');
  });
  await until('the problem is open', async () => {
    const cursor = await page.locator('#problems .cursor').innerText();
    const isLast = await page.locator('#problems [role=rowgroup] > .cursor:last-child').count();
    await page.keyboard.press(cursor.includes('shop/search') ? 'Enter' : isLast ? 'Home' : 'ArrowDown');
    // Another problem may have taken its place in between.
    if (page.url().includes('open=') && !page.url().includes('shop/search')) await page.keyboard.press('Escape');
    return page.url().includes('shop/search');
  });
  await seesEachNodesReason(page);
  await audit(page, 'the cause on a phone');
  await page.keyboard.press('Escape');
  await until('the list has the focus again', () => page.evaluate(() => document.activeElement?.id === 'problems'));
}

/** @param {Page} page */
export async function aBadImageIsRolledBack(page) {
  await shop();
  await visit(page, '');
  await page.keyboard.press('/');
  await page.getByRole('combobox', { name: 'Search everything' }).fill('cart:7');
  await page.getByRole('option').filter({ hasText: 'Deployment' }).click();
  await button(details(page), 'Roll back cart to hello').click();
  await sees(page.getByRole('dialog'), 'kubectl rollout undo deployment/cart -n shop');
  await confirm(page, 'Roll back cart to hello');
  assert.equal((await get('deployment cart -n shop')).spec.template.spec.containers[0].image, 'pontoon.local/hello');

  await button(details(page), 'Scale').click();
  await page.getByLabel('Replicas').fill('3');
  await sees(page.getByRole('dialog'), '--replicas 3');
  await confirm(page, 'Scale');
  await button(details(page), 'Restart').click();
  await confirm(page, 'Restart');
  const { spec } = await get('deployment cart -n shop');
  assert.equal(spec.replicas, 3);
  assert.ok(spec.template.metadata.annotations['kubectl.kubernetes.io/restartedAt']);

  await visit(page, 'nodes?open=Node//b');
  await button(details(page), 'Cordon').click();
  await confirm(page, 'Cordon');
  assert.equal((await get('node b')).spec.unschedulable, true);
  await kubectl('uncordon b');
}
