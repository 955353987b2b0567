// Journeys of daily work: logs, the terminal, editing, deleting, sharing a link, deploying.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, freshPage, rows, sees, signedIn, tab, visit, WIDE } from './browser.js';
import { apply, consul, kubectl, pontoon, until } from './cluster.js';
import { deployment, namespace, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

/** @param {Page} page */
export async function theLogOfAnAppStaysWhereOneReads(page) {
  await shop();
  await visit(page, 'apps?open=Deployment/shop/orders&tab=logs');
  const log = page.getByRole('log');
  await page.getByLabel('Find in the log').fill('timeout');
  await until('three pods have matches, and nothing else shows', async () => {
    const lines = await log.locator('div > span').allInnerTexts();
    return new Set(await log.locator('b').allInnerTexts()).size === 3 && lines.every((line) => line.includes('upstream timeout'));
  });

  // The browser is in India.
  await log.locator('time').last().click();
  const stamp = await until('the address has the line', () => new URL(page.url()).searchParams.get('line'));
  await sees(log.locator('.chosen time'), new Date(Date.parse(stamp) + 5.5 * 3_600_000).toISOString().slice(11, 23));

  await page.getByLabel('Find in the log').fill('');
  await sees(log, 'GET /api/orders');
  const place = () => log.evaluate((element) => `${element.scrollTop} ${element.firstElementChild?.textContent}`);
  await until('the log is scrolled up', async () => {
    await log.evaluate((element) => element.scrollBy(0, -600));
    return button(page, /Jump to latest|new line/).isVisible();
  });
  const more = button(page, /new line/);
  const [before, count] = [await more.waitFor().then(place), await more.innerText()];
  await until('more lines have arrived', async () => await more.innerText() !== count);
  assert.equal(await place(), before);
  await more.click();
  await until('it follows again', () => log.evaluate((element) => element.scrollHeight - element.scrollTop - element.clientHeight < 4));
}

/** @param {Page} page */
export async function aTerminalFollowsItsWindow(page) {
  await shop();
  await visit(page, 'apps?open=Deployment/shop/orders');
  await tab(page, 'Terminal').click();
  const lines = page.frameLocator('#terminal').locator('.xterm-rows > div');
  const type = async (/** @type {string} */ line) => {
    await page.frameLocator('#terminal').locator('textarea').focus();
    await page.keyboard.type(`${line}\n`);
  };
  const knowsItsSize = () => until('the shell knows its size', async () => {
    await type('echo size $(busybox stty size)');
    return lines.filter({ hasText: new RegExp(`^size\\s${await lines.count()}\\s\\d+`) }).count();
  });
  await sees(lines, '#');
  await knowsItsSize();
  const tall = await lines.count();
  assert.ok(tall > 25, `it has ${tall} lines`);
  await page.setViewportSize({ width: 1200, height: 560 });
  await until('it has fewer lines', async () => await lines.count() < tall);
  await knowsItsSize();
  await type('busybox top -n 1; exit 7');
  await sees(lines, /Load\saverage/);
  await sees(details(page), 'Finished with exit code 7');
  await page.setViewportSize(WIDE);

  await visit(page, 'apps?open=Deployment/shop/web&tab=terminal');
  await button(page, 'Open a shell').click();
  await page.getByLabel('This image has no shell').fill('/pontoon hello get http://127.0.0.1:8080/');
  await button(page, 'Run').click();
  await sees(lines, 'web-');
  await sees(details(page), 'Finished with exit code 0');
  await audit(page, 'the terminal');
}

/** @param {Page} page */
export async function twentyPodsAreDeleted(page) {
  // Pods that find no node cost nothing.
  await apply(namespace('many'), deployment('many', 22, {}, { nodeSelector: { none: 'such' } }, 'many'));
  const names = async () => (await kubectl('get pods -n many -o name')).split('\n').map((name) => name.slice(4));
  await until('there are 22 pods', async () => (await names()).length === 22);
  const before = await names();
  await visit(page, 'apps/pods?ns=many&sort=name');
  await sees(page.locator('.chips'), 'All 22');
  await page.getByLabel(`Select ${before[0]}`).click();
  await page.getByLabel(`Select ${before[19]}`).click({ modifiers: ['Shift'] });
  await sees(page, '20 selected');
  await button(page, 'Delete').click();
  await sees(page.getByRole('dialog'), 'Delete 20 pods?');
  await page.keyboard.press('Enter');
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  assert.deepEqual(await names(), before);
  await button(page, 'Delete').click();
  await confirm(page, 'Delete');
  const after = await names();
  assert.deepEqual(before.filter((name) => after.includes(name)), before.slice(20));

  // Under the pointer, a row that has gone keeps its place.
  await page.mouse.move(0, 0);
  const first = await until('the list is whole', async () => {
    const now = await names();
    return now.length === 22 && (await rows(page).first().innerText()).includes(now[0]) ? now[0] : undefined;
  });
  await rows(page).first().hover();
  await kubectl(`delete pod ${first} -n many`);
  await sees(rows(page).first().and(page.locator('.gone')), first);
  await page.mouse.move(0, 0);
  await rows(page).filter({ hasText: first }).waitFor({ state: 'detached' });
  await kubectl('delete namespace many --wait=false');
}

/** @param {Page} page */
export async function aLinkShowsTheSame(page) {
  await shop();
  await visit(page, 'apps/pods');
  await page.getByLabel('Filter pods').fill('shop orders');
  await button(page, 'Pod').click();
  await page.locator('[aria-sort=ascending]').getByRole('button').click();
  const pods = (await kubectl('get pods -n shop -l app=orders -o name')).split('\n');
  const expected = pods.map((name) => name.replace('pod', 'shop')).reverse().join();
  const showsThem = (/** @type {Page} */ its) => until('it shows the pods', async () =>
    (await rows(its).locator('.name').allInnerTexts()).join() === expected && await its.getByLabel('Filter pods').inputValue() === 'shop orders');
  await showsThem(page);
  await page.reload();
  await showsThem(page);
  const other = await signedIn();
  await other.goto(page.url());
  await showsThem(other);
}

/** @param {Page} page */
export async function aChangedKeyIsNotOverwritten(page) {
  await shop();
  await visit(page, 'catalog/keys');
  await page.getByLabel('Filter keys').fill('timeo');
  await rows(page).filter({ hasText: 'config/web/timeout' }).click();
  await button(page, 'Edit').click();
  await page.getByRole('textbox', { name: 'Value' }).fill('45');
  await button(details(page), 'Save').click();
  await page.getByRole('dialog').waitFor();
  await consul('kv/config/web/timeout?flags=18446744073709551615', '60');
  await button(page.getByRole('dialog'), 'Save').click();
  await sees(page.getByRole('dialog'), 'your change wasn’t saved');
  assert.equal(await consul('kv/config/web/timeout?raw'), '60');
  await confirm(page, 'Cancel');
  await button(details(page), 'Replace their value').click();
  await sees(page.getByRole('dialog').locator('.removed'), '60');
  await confirm(page, 'Replace their value');
  assert.match(await consul('kv/config/web/timeout'), new RegExp(`"Flags":18446744073709551615,"Value":"${btoa('45')}"`));
}

export async function consulsPortShowsTheCatalog() {
  await shop();
  const page = await freshPage();
  const port = `http://${new URL(await pontoon('ui')).hostname}:8500`;
  await page.goto(`${port}/ui/dc1/services`);
  await sees(rows(page).filter({ hasText: 'web-shop' }), '4/4 passing');
  assert.deepEqual(await page.getByRole('navigation', { name: 'Views' }).getByRole('link').allInnerTexts(), ['Catalog']);
  await audit(page, 'the catalog alone');
  await page.goto(`${port}/ui/dc1/kv/config/db/pool/edit`);
  await sees(details(page).locator('pre'), '16');
  await button(page, 'New key').click();
  await page.getByRole('dialog').getByLabel('Key').fill('config/db/host');
  await page.getByRole('textbox', { name: 'Value' }).fill('db.shop');
  await confirm(page, 'New key');
  assert.equal(await consul('kv/config/db/host?raw'), 'db.shop');
  await sees(rows(page), 'db.shop');
}

/** @param {Page} page */
export async function aComposeFileIsPastedIntoANamespace(page) {
  await shop();
  await visit(page, '?ns=shop');
  await button(page, 'Deploy').click();
  await page.getByRole('textbox', { name: 'Compose file or manifest' })
    .fill('name: wiki\nservices:\n  front:\n    image: pontoon.local/hello\n    deploy:\n      replicas: ${COPIES}\n');
  await page.getByRole('textbox', { name: 'Environment variables' }).fill('COPIES=2');
  await button(page, 'Check').click();
  await button(page, /^Deploy \d/).waitFor();
  await audit(page, 'the checked file');
  await confirm(page, /^Deploy \d/);
  await sees(details(page).locator('header'), 'shop/wiki');
  await details(page).getByRole('link', { name: 'front' }).first().click();
  await sees(details(page), /Swarm service\s*2\/2 running/);
  await sees(details(page), 'Replicas');
  await button(details(page), 'Scale').click();
  await sees(page.getByRole('dialog'), 'pontoon scale front=2 --stack wiki -n shop');
  await confirm(page, 'Cancel');
}
