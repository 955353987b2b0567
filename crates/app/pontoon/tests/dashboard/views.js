// Every view in both themes, judged by axe; and the pictures of the docs.

import { join } from 'node:path';

import { audit, PHONE, sees, visit, WIDE } from './browser.js';
import { pontoon } from './cluster.js';
import { shop } from './shop.js';
import { store } from './traffic.js';

/** @import { Page } from 'playwright-core' */

const SCREENSHOTS = process.env.PONTOON_SCREENSHOTS;
/** Those of the docs, with their themes. @type {Record<string, string>} */
const PICTURES = { now: 'light', stack: 'light', cause: 'light', logs: 'dark' };

/** Name, address, what shows once it has loaded, and a key to press. @type {[string, string, string, string?][]} */
export const VIEWS = [
  ['now', '', '#problems >> text=shop/search'],
  ['cause', 'apps?open=Deployment/shop/search', '.why tbody'],
  ['logs', 'apps?open=Deployment/shop/orders&tab=logs', '.log time'],
  ['nodes', 'nodes', '.pods a'],
  ['apps', 'apps', '#list-apps'],
  ['stack', 'apps/stacks?open=Stack/default/store', '#detail .routes'],
  ['requests', 'apps/stacks?open=Stack/default/store&tab=requests&status=5xx', '.requests tbody'],
  ['deployments', 'apps/stacks?open=Stack/default/blog&tab=deployments', '#detail tbody'],
  ['history', 'past', '#view tbody'],
  ['old logs', 'past/logs?in=shop&name=payments', '.log .failing'],
  ['pods', 'apps/pods', '#list-pods'],
  ['host', 'apps/hosts?open=Ingress/shop/web', '#detail tbody'],
  ['service', 'apps/services?open=Service/shop/web', '#detail .facts'],
  ['volume', 'apps/volumes?open=PersistentVolumeClaim/shop/db-data', '#detail .facts'],
  ['networks', 'apps/networks', '#list-networks'],
  ['config', 'apps/configs?open=ConfigMap/shop/web', '#detail pre'],
  ['terminal', '?open=Deployment/shop/web&tab=terminal', 'text=Open a shell'],
  ['events', '?open=Deployment/shop/payments&tab=events', '#detail .timeline li'],
  ['yaml', '?open=Deployment/shop/web&tab=yaml', '.source'],
  ['graphs', 'nodes?as=rows&open=Node//a&tab=graphs', '.plot canvas'],
  ['catalog', 'catalog?open=CatalogService//mail', '#detail tbody'],
  ['checks', 'catalog/checks', '#catalog-checks'],
  ['keys', 'catalog/keys?folder=config/web/&open=Key//config/web/theme', '#detail pre'],
  ['locks', 'catalog/locks', 'text=jobs/backup'],
  ['search', 'apps', '[role=option]', '/'],
  ['help', 'apps', '.keys', '?'],
];

/** @param {Page} page @param {(typeof VIEWS)[number]} view */
export async function open(page, [, path, selector, key]) {
  if (await page.getByRole('dialog').count()) await page.keyboard.press('Escape');
  await visit(page, path);
  if (key) await page.locator('body').press(key);
  await page.locator(selector).first().waitFor();
}

/** @param {Page} page */
export async function axeFindsNothing(page) {
  await Promise.all([shop(), store(page)]);
  // The pictures would show the load of the cluster's start.
  if (SCREENSHOTS) await page.waitForTimeout(25_000);
  for (const view of VIEWS) {
    await open(page, view);
    for (const colorScheme of /** @type {const} */ (['dark', 'light'])) {
      await page.emulateMedia({ colorScheme });
      await audit(page, `${view[0]}, ${colorScheme}`);
      if (SCREENSHOTS && PICTURES[view[0]] === colorScheme) await page.screenshot({ path: join(SCREENSHOTS, `${view[0]}.png`) });
    }
  }
}

/** @param {Page} page */
export async function axeFindsNothingInOtherSizes(page) {
  await Promise.all([shop(), store(page)]);
  for (const [density, viewport] of /** @type {const} */ ([['touch', PHONE], ['dense', WIDE]])) {
    await page.setViewportSize(viewport);
    await page.reload();
    await page.getByRole('button', { name: 'settings' }).click();
    await page.getByRole('button', { name: density }).click();
    await sees(page.getByRole('button', { pressed: true }), density);
    await audit(page, `settings, ${density}`);
    for (const view of VIEWS) {
      await open(page, view);
      await audit(page, `${view[0]}, ${density}`);
    }
  }
}

/** @param {Page} page */
export async function aNodeShowsItsPaths(page) {
  await visit(page, 'nodes?open=Node//b');
  await page.locator('#detail td[data-title="Round trip"]').getByText(/[\d.]+ ms/).nth(1).waitFor();
}

/** @param {Page} page */
export async function nodesShowTheirTunnel(page) {
  const card = page.getByRole('article', { name: 'b', exact: true });
  const direct = /direct, [\d.]+ ms/;
  await visit(page, 'nodes');
  await pontoon('settings', 'set', 'encryption=true');
  try {
    await card.getByText(/^Tunnel from a: direct, [\d.]+ ms · handshake \d+ \w+ ago$/).waitFor();
    await audit(page, 'cards with the tunnel');

    await visit(page, 'nodes?as=rows');
    await page.locator('#list-nodes').getByText(direct).nth(1).waitFor();
    await visit(page, 'nodes?open=Node//b');
    await page.locator('#detail .facts').getByText(direct).waitFor();
  } finally {
    await pontoon('settings', 'set', 'encryption=false');
  }
  await card.getByText('Tunnel').waitFor({ state: 'detached' });
}
