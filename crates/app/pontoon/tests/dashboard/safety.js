// What the dashboard must not allow: more than a user's permissions, users' text as code, other sites' requests.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';

import { button, details, rows, sees, signedIn, statusOf, tab, visit } from './browser.js';
import { apply, consul, kubectl, pontoon, until } from './cluster.js';
import { deployment, object, shell, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

const SECRET = '/api/v1/namespaces/shop/secrets/db';
const MARKUP = '<img src=x id=injected onerror=alert(1)>';

/** Whether a shell opens. @param {Page} page @param {string} url */
const opens = (page, url) => page.evaluate((address) => new Promise((resolve) => {
  const socket = new WebSocket(address, ['v5.channel.k8s.io', `pontoon.key.${localStorage.getItem('pontoon.key')}`]);
  Object.assign(socket, { onopen: () => resolve(true), onerror: () => resolve(false) });
}), url);

/** @param {Page} page */
async function execUrl(page) {
  const [pod] = (await kubectl('get pods -n shop -l app=orders -o name')).split('\n');
  return `wss://${new URL(page.url()).host}/api/v1/namespaces/shop/pods/${pod.slice(4)}/exec?command=id&stdout=true`;
}

/** @param {Page} admin */
export async function aViewerSeesNoSecret(admin) {
  await shop();
  await pontoon('user', 'add', 'eve', '--role', 'view');
  const page = await signedIn(['--user', 'eve']);
  await visit(page, 'apps/configs?ns=shop');
  await sees(rows(page), 'ConfigMap');
  assert.equal(await rows(page).filter({ hasText: 'Secret' }).count(), 0);
  await visit(page, 'apps?ns=shop&open=Deployment/shop/orders&tab=terminal');
  // These tabs show once the permissions are known.
  await tab(page, 'YAML').click();
  await sees(details(page).locator('.source'), 'replicas: 3');
  assert.equal(await tab(page, 'Terminal').count(), 0);
  assert.equal(await button(page, /^(Scale|Restart|Delete|Deploy|Edit|Image)$/).count(), 0);
  await tab(page, 'Logs').click();
  await sees(page.getByRole('log'), 'GET /api/orders');

  const url = await execUrl(page);
  assert.deepEqual([await statusOf(admin, SECRET), await opens(admin, url)], [200, true]);
  assert.deepEqual([await statusOf(page, SECRET), await opens(page, url)], [403, false]);
  assert.equal(await statusOf(page, '/apis/apps/v1/namespaces/shop/deployments/web', { method: 'DELETE' }), 403);
  const stop = { method: 'POST', body: JSON.stringify({ edit: 'stop', request: '1' }) };
  const edits = '/pontoon/v1/stack-edits?namespace=shop&stack=none';
  assert.deepEqual([await statusOf(admin, edits, stop), await statusOf(page, edits, stop)], [404, 403]);
}

/** @param {Page} page */
export async function hostileTextStaysText(page) {
  await shop();
  const hostile = `${MARKUP}\u0007\u001b[2J\u202eevil`;
  const shown = `${MARKUP}␇␛[2J‹U+202E›evil`;
  const script = `echo "$TEXT"; busybox yes W | busybox tr -d '\\n' | busybox head -c 1000000; echo; echo last; sleep 1000`;
  await apply(
    deployment('hostile', 1, { ...shell(script), env: [{ name: 'TEXT', value: hostile }] }),
    object('ConfigMap', 'hostile', { data: { text: hostile + 'W'.repeat(1_000_000) } }));
  await consul('kv/hostile/large', hostile + 'W'.repeat(500_000));
  // Only a transaction takes control characters in a key.
  await consul('txn', JSON.stringify([{ KV: { Verb: 'set', Key: `hostile/${hostile}`, Value: '' } }]));
  const check = { Name: hostile, TTL: '24h', Status: 'critical' };
  await consul('agent/service/register', JSON.stringify({ ID: 'hostile', Name: 'hostile', Tags: [hostile], Meta: { label: hostile }, Check: check }));

  const places = [
    ['apps?open=Deployment/shop/hostile&tab=logs', '[role=log]'],
    ['apps/configs?open=ConfigMap/shop/hostile', '#detail pre'],
    ['catalog/keys?folder=hostile/', '#view .name'],
    ['catalog/keys?open=Key//hostile/large', '#detail pre'],
    ['catalog?open=CatalogService//hostile', '#detail .tag'],
    [`apps?open=Deployment/shop/${encodeURIComponent(hostile)}`, '#detail h2'],
    ['', '#problems'],
  ];
  for (const [path, selector] of places) {
    await visit(page, path);
    await sees(page.locator(selector), shown);
    if (selector === '[role=log]') await sees(page.locator(selector), /last\s*$/);
    const { text, injected, isTooWide } = await page.evaluate(() => ({
      text: document.body.textContent ?? '',
      injected: document.querySelectorAll('#injected').length,
      isTooWide: document.body.scrollWidth > innerWidth,
    }));
    assert.deepEqual([injected, isTooWide, /[^\P{Cc}\n\t]|\u202e/u.test(text)], [0, false, false], path);
    assert.ok(text.length < 600_000, `${path} has ${text.length} characters`);
  }
  await kubectl('delete deployment/hostile configmap/hostile -n shop');
  await consul('agent/service/deregister/hostile', '');
}

/** The other site is this test's own, and even knows the session's key. @param {Page} page */
export async function anotherSiteCannotAct(page) {
  await shop();
  const key = await page.evaluate(() => localStorage.getItem('pontoon.key') ?? '');
  const server = createServer((_, response) => response.setHeader('Content-Type', 'text/html').end('<title>Another site</title>'));
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  const other = await page.context().newPage();
  await other.goto(`http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}/`);
  const path = '/api/v1/namespaces/shop/configmaps';
  const request = { url: new URL(path, page.url()).href, key, body: JSON.stringify(object('ConfigMap', 'forged', {})) };
  const outcomes = await other.evaluate(({ url, key, body }) => {
    localStorage.setItem('pontoon.key', key);
    const init = { method: 'POST', body, credentials: /** @type {const} */ ('include') };
    const tries = [fetch(url, { ...init, mode: 'no-cors' }), fetch(url, { ...init, headers: { 'X-Pontoon-Key': key } })];
    return Promise.all(tries.map((attempt) => attempt.then((response) => response.ok, () => false)));
  }, request);
  assert.deepEqual([...outcomes, await opens(other, await execUrl(page))], [false, false, false]);
  await other.close();
  server.close();
  // 409 if the other site had made it.
  assert.equal(await statusOf(page, path, { method: 'POST', body: request.body }), 201);
  await kubectl('delete configmap forged -n shop');
}

/** Any site can lead the browser to an address of the dashboard. @param {Page} page */
export async function anAddressAloneDoesNothing(page) {
  await shop();
  /** @type {string[]} */
  const sockets = [];
  page.on('websocket', (socket) => sockets.push(socket.url()));
  await page.goto(new URL('/ui/apps?open=Deployment/shop/orders&tab=terminal', page.url()).href);
  await button(page, 'Open a shell').waitFor();
  await page.getByLabel('Filter apps').fill('orders');
  await rows(page).nth(1).waitFor({ state: 'detached' });
  assert.deepEqual(sockets, []);
  await button(page, 'Open a shell').click();
  await until('a shell opens', () => sockets.length);

  await visit(page, 'catalog/keys?open=Key//../status/leader');
  await sees(details(page), 'doesn’t support names');

  const link = await pontoon('ui', '--read-only');
  await page.goto(link);
  await button(page, /^Continue as /).click();
  assert.equal(await statusOf(page, SECRET), 200);
  await page.goto(link);
  await button(page, 'Use the link').click();
  await sees(page.locator('.account'), 'viewer');
  assert.equal(await statusOf(page, SECRET), 403);
}
