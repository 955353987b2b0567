// From the start page to the requests of a failing route and of a slow one.

import assert from 'node:assert/strict';
import { request } from 'node:https';

import { audit, button, details, PHONE, sees, signedIn, statusOf, tab, visit } from './browser.js';
import { apply, get, pontoon, until } from './cluster.js';
import { object, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

const HOST = 'store.example.com';
const MESSAGE = 'Charge cards through the new provider';
/** Angle brackets in a path get percent-encoded. As HTML, this would show as `<b>`. */
const MARKUP = '&lt;b&gt;';
/** Answers one request. Compose turns `$$` into `$`. */
const RESPOND = `read -r method path rest; while read -r line && [ $\${#line} -gt 1 ]; do :; done; status='200 OK'
case $$path in /checkout*) status='500 Error';; /reports/*) sleep 2;; esac
busybox printf 'HTTP/1.1 %s\\r\\nContent-Length: 0\\r\\nConnection: close\\r\\n\\r\\n' "$$status"`;
const COMPOSE = {
  services: {
    web: { image: 'box:1', init: true, command: ['busybox', 'nc', '-ll', '-p', '8080', '-e', 'sh', '-c', RESPOND], volumes: ['uploads:/data'] },
    report: {
      image: 'box:1',
      command: ['sh', '-c', 'echo sent'],
      deploy: { mode: 'replicated-job', restart_policy: { condition: 'none' }, labels: { 'pontoon.schedule': '0 3 * * *' } },
    },
  },
  volumes: { uploads: {} },
};
const VERSION = {
  files: { 'compose.yaml': JSON.stringify(COMPOSE) },
  domains: { [HOST]: { service: 'web', port: 8080 } },
  commit: '4f2a9c1d'.repeat(5),
  message: MESSAGE,
  origin: { project: 'store', commit: { hasUncommittedChanges: true } },
};

/** The status of a request to the store, through the proxy of the dashboard's node. @param {Page} page @param {string} path */
const visitStore = (page, path) => new Promise((resolve, reject) => {
  const options = { host: new URL(page.url()).hostname, servername: HOST, headers: { host: HOST }, path, rejectUnauthorized: false };
  request(options, (response) => resolve(response.resume().statusCode)).on('error', reject).end();
});

/** @param {Page} page */
async function fill(page) {
  await apply(object('Stack', 'store', { spec: { version: VERSION } }, 'pontoon.io/v1', 'default'));
  await until('the store is deployed', async () => (await get('stack store')).status.current === 1);
  await until('the store responds', async () => await visitStore(page, '/') === 200);
  await Promise.all([1, 2, 3, 4, 5].map((id) => visitStore(page, `/reports/${id}`)));
  for (let round = 0; round < 10; round += 1) {
    for (const path of ['/', '/cart', `/products/${round}`, '/checkout']) await visitStore(page, path);
  }
  await visitStore(page, `/cart/${MARKUP}`);
}

/** @type {Promise<void> | undefined} */
let filled;

/** Deploys a stack with a failing route and a slow one, and sends it requests, unless that has been done. @param {Page} page */
export const store = (page) => (filled ??= fill(page));

/** @param {Page} page */
const found = (page) => page.getByRole('group', { name: 'Requests found' }).locator('tbody tr');

/** @param {Page} page @param {RegExp} pattern @param {number} count */
async function seesOnly(page, pattern, count) {
  await found(page).nth(count - 1).waitFor();
  const texts = await found(page).allInnerTexts();
  assert.equal(texts.length, count);
  for (const text of texts) assert.match(text, pattern);
}

/** @param {Page} page */
export async function aFailingRouteAndASlowOneAreTwoClicksAway(page) {
  await store(page);
  const app = page.getByRole('region', { name: 'Apps' }).getByRole('listitem').filter({ hasText: HOST });
  await sees(app, new RegExp(`${MESSAGE}\\s*uncommitted changes`));
  await app.getByRole('link', { name: '/checkout is failing' }).click();
  await seesOnly(page, /500\s+GET \/checkout/, 10);

  await visit(page, '');
  await app.getByRole('link', { name: 'default/store' }).click();
  await sees(details(page).locator('.marker'), '#1');
  await sees(details(page).getByRole('row'), /report.*0 3 \* \* \*/s);
  await sees(details(page).getByRole('row'), /store_uploads\s*Never backed up/);
  await details(page).getByRole('row').filter({ hasText: 'Slow' }).getByRole('link', { name: '/reports/:id' }).click();
  await seesOnly(page, /200\s+GET \/reports\/\d\s+[\d.]+ s/, 5);

  await tab(page, 'Requests').click();
  await page.getByRole('button', { name: HOST }).waitFor({ state: 'detached' });
  await page.getByLabel('Path starts with').fill('/cart/');
  await button(details(page), 'Search').click();
  await found(page).nth(1).waitFor({ state: 'detached' });
  await sees(found(page), MARKUP);
}

/** @param {Page} admin */
export async function limitedUsersSeeOnlyTheirApps(admin) {
  await Promise.all([shop(), store(admin)]);
  // A viewer may not list stacks, and gets their services instead.
  const viewer = await signedIn(['--read-only'], { viewport: PHONE });
  await viewer.getByRole('link', { name: '/checkout is failing' }).click();
  await seesOnly(viewer, /500\s+GET \/checkout/, 10);
  await audit(viewer, 'requests on a phone');

  await pontoon('user', 'add', 'sam', '--role', 'pontoon:deployer', '--namespace', 'shop');
  const member = await signedIn(['--user', 'sam']);
  assert.equal(await statusOf(member, '/pontoon/v1/traffic/summary'), 200);
  await sees(member.getByRole('region', { name: 'Apps' }), 'shop/orders');
  assert.doesNotMatch(await member.locator('#view').innerText(), /store|may not|isn’t available/);
  await pontoon('user', 'rm', 'sam');
}
