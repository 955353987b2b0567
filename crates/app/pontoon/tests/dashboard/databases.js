// The journey through a stack's databases.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, intercept, rows, sees, signedIn, tab, visit } from './browser.js';
import { apply, kubectl, pontoon, variable } from './cluster.js';

/** @import { Page } from 'playwright-core' */

export async function aDatabaseIsAddedAndRemoved() {
  const page = await signedIn([], { timezoneId: 'Europe/Berlin' });
  const dialog = page.getByRole('dialog');
  // Without replicas, no deployment waits for the app.
  const files = { 'compose.yaml': 'services: {web: {image: pontoon.local/hello, deploy: {replicas: 0}}}' };
  await Promise.all([
    pontoon('image', 'load', `${variable('PONTOON_IMAGES')}/redis.tar`),
    apply({ apiVersion: 'pontoon.io/v1', kind: 'Stack', metadata: { name: 'notes' }, spec: { version: { semantics: 'compose', files } } }),
  ]);
  await kubectl('wait --for jsonpath={.status.current}=1 --timeout 90s stack/notes');
  await visit(page, 'apps/stacks');
  await rows(page).getByRole('link', { name: 'notes' }).first().click();
  await tab(page, 'Databases').click();

  await button(page, 'Add a database').click();
  await page.getByLabel('Engine').selectOption('redis');
  await sees(dialog, 'pontoon db add redis --stack notes');
  await button(dialog, 'Add').click();
  await confirm(page, 'Done');
  await sees(details(page), /Ready.*Size\s*[\d.]+ \w*B.*REDIS_URL/s);
  await audit(page, 'the databases');

  await button(page, 'Remove redis').click();
  await button(dialog, 'Continue').click();
  await sees(dialog, 'pontoon db rm redis --yes');
  await button(dialog, 'Confirm').click();
  await confirm(page, 'Done');
  await sees(details(page), 'No databases');

  await restoreAMock(page);
  await switchOverAMock(page);
  await kubectl('delete stack notes --wait=false');
}

/** Times are in the browser's zone, which is one hour ahead of UTC in winter. @param {Page} page */
async function restoreAMock(page) {
  const recovery = { windows: [{ from: '2027-01-02T10:00:00.5Z', until: '2027-01-03T10:00:00Z' }] };
  const databases = [{ name: 'postgres', engine: 'postgres', image: 'postgres:17', isReady: true, bytes: 8 << 20, recovery, undo: 'postgres:16, before the upgrade at 2027-01-01T00:00:00Z', problems: [] }];
  await intercept(page, /\/databases\?/, (route) => route.fulfill({ json: { databases } }));
  await intercept(page, /\/databases\/change\?/, (route) => route.fulfill({ body: '{"progress":"a step"}\n\n{"failed":"2027-01-01T08:32:09Z is outside the window"}\n' }));
  await page.reload();
  await sees(details(page), /8 MiB.*2027-01-02 11:00:01 to 2027-01-03 11:00:00.*upgrade at 2027-01-01 01:00:00/s);

  await button(page, 'Restore postgres').click();
  const time = page.getByLabel('Time', { exact: true });
  await time.fill('2027-02-28T14:02:09');
  // The day is the second part of the field.
  await time.press('Tab');
  await page.keyboard.type('31');
  assert.equal(await time.evaluate((field) => /** @type {HTMLInputElement} */ (field).form?.checkValidity()), false);
  for (const [local, refusal] of [['2026-03-29T02:30:09', 'skipped this time'], ['2026-10-25T02:30:09', 'occurred twice']]) {
    await time.fill(local);
    await button(page.getByRole('dialog'), 'Restore').click();
    await sees(page.getByRole('alert'), refusal);
  }
  await page.getByLabel('Which one').selectOption({ index: 2 });
  await sees(page.getByRole('dialog').locator('code'), '2026-10-25T01:30:09Z');
  await time.fill('2027-01-01T09:32:09');
  await audit(page, 'the form of a restore');
  const [request] = await Promise.all([page.waitForRequest(/\/databases\/change\?/), button(page.getByRole('dialog'), 'Restore').click()]);
  assert.deepEqual(request.postDataJSON(), { database: 'postgres', action: { restore: { time: '2027-01-01T08:32:09Z' } } });
  await sees(page.getByRole('alert'), '2027-01-01 09:32:09 is outside the window');

  await page.reload();
  await button(page, 'Discard the undo postgres').click();
  await sees(page.getByRole('dialog'), 'pontoon db undo --discard postgres --stack notes');
  const [discard] = await Promise.all([page.waitForRequest(/\/databases\/change\?/), button(page.getByRole('dialog'), 'Continue').click()]);
  assert.deepEqual(discard.postDataJSON(), { database: 'postgres', action: 'discardUndo' });
}

/** @param {Page} page */
async function switchOverAMock(page) {
  const standby = { state: 'ready', primaryNode: 'a', standbyNode: 'b', lagBytes: 2048 };
  const databases = [{ name: 'postgres', engine: 'postgres', image: 'postgres:17', isReady: true, problems: [], standby }];
  await intercept(page, /\/databases\?/, (route) => route.fulfill({ json: { databases } }));
  await page.reload();
  await sees(details(page), /On a.*Ready on b.*2 KiB/s);

  await button(page, 'Switch over postgres').click();
  await sees(page.getByRole('dialog'), 'pontoon db switchover postgres --stack notes');
  const [request] = await Promise.all([page.waitForRequest(/\/databases\/change\?/), button(page.getByRole('dialog'), 'Switch over').click()]);
  assert.deepEqual(request.postDataJSON(), { database: 'postgres', action: 'switchover' });
}
