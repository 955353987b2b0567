// Signing in and out, session expiry, and the errors that users without permission see.

import assert from 'node:assert/strict';

import { audit, button, details, freshPage, PHONE, questions, sees, signedIn, statusOf, visit } from './browser.js';
import { kubectl, pontoon, until } from './cluster.js';
import { startIssuer } from './issuer.js';

/** @import { Page } from 'playwright-core' */

const TOKEN = 'token-of-the-former-user';

/** @param {Page} page */
const ended = (page) => page.getByRole('dialog', { name: 'Your session has ended' });
/** @param {Page} page */
const seesSignIn = (page) => page.getByRole('heading', { name: 'Sign in', exact: true }).waitFor();
/** @param {Page} page */
const stored = (page) => page.evaluate(() => JSON.stringify([sessionStorage, localStorage]));

/** @param {Page} page */
async function signOut(page) {
  await page.locator('.account').click();
  await button(page, 'Sign out').click();
  await seesSignIn(page);
}

/** Leaves a form open with text in it, and returns the field. @param {Page} page */
async function typeSomething(page) {
  await visit(page, 'setup/registries');
  await button(page, 'Add credentials').click();
  const field = page.getByLabel('User', { exact: true });
  await field.fill('half typed');
  return field;
}

/** @param {Page} page */
async function useToken(page) {
  await visit(page, 'catalog');
  await button(page, /Token/).click();
  await page.getByRole('dialog').locator('input').fill(TOKEN);
  await page.keyboard.press('Enter');
  await until('the tab has the token', async () => (await stored(page)).includes(TOKEN));
}

/** The same words for a namespace that exists and for one that doesn't. @param {Page} page */
async function seesRefusals(page) {
  for (const path of ['?', 'apps?', 'apps/stacks?', 'apps/volumes?', 'apps/custom?', 'past?', 'past/changes?', 'past/requests?', 'setup/registries?']) {
    for (const namespace of ['kube-system', 'nowhere']) {
      await visit(page, `${path}ns=${namespace}`);
      await sees(page.locator('#view'), new RegExp(`(may not list|cannot) .* in the namespace ${namespace}|for ${namespace}\\s*You don’t have permission`));
      assert.doesNotMatch(await page.locator('#view').innerText(), /No problems|Nothing/, path);
    }
  }
  await visit(page, 'apps?open=Stack/kube-system/vault');
  await sees(details(page), 'You may not list stacks in the namespace kube-system');
  await visit(page, 'apps?open=Stack/access/vault');
  await sees(details(page), 'It was deleted or never existed');
}

/** The other journeys end a session by revoking it. This one runs out. */
export async function aSessionExpires() {
  const page = await freshPage();
  const started = page.waitForResponse((response) => response.url().endsWith('/ui/session') && response.request().method() === 'POST');
  await page.goto(await pontoon('ui', '--for', '5s'));
  assert.ok((await started).ok());
  await ended(page).or(page.getByRole('heading', { name: 'Sign in', exact: true })).first().waitFor();
  assert.equal(await statusOf(page, '/api/v1/namespaces'), 401);
}

export async function aSessionEndsWithoutLosingText() {
  await kubectl('create namespace access');
  await pontoon('user', 'add', 'ivy', '--role', 'pontoon:deployer', '--namespace', 'access');
  const page = await signedIn(['--user', 'ivy'], { viewport: PHONE });
  await button(page, 'Deploy your own').waitFor();
  await seesRefusals(page);

  const field = await typeSomething(page);
  await pontoon('ui', '--sign-out-all');
  await sees(ended(page), /sign in again as ivy.*Ask an administrator/s);
  await page.keyboard.press('Escape');
  await audit(page, 'the end of a session');
  // A link of any manager will do.
  await ended(page).getByLabel('Sign-in link').fill(await pontoon('ui', '--user', 'ivy', '--server', 'b'));
  await page.keyboard.press('Enter');
  await ended(page).waitFor({ state: 'detached' });
  await page.keyboard.type(', and more');
  assert.equal(await field.inputValue(), 'half typed, and more');
  assert.equal(await statusOf(page, '/logins/access'), 200);

  // Another user gets nothing of hers, and nobody can refuse that.
  questions.answer = false;
  await pontoon('user', 'rm', 'ivy');
  await ended(page).waitFor();
  const other = await page.context().newPage();
  await other.goto(await pontoon('ui'));
  await sees(page.locator('.account'), 'admin');
  assert.deepEqual([await page.getByRole('dialog').count(), questions.asked], [0, []]);

  for (const each of [other, page]) await useToken(each);
  await signOut(page);
  await seesSignIn(other);
  for (const each of [other, page]) assert.doesNotMatch(await stored(each), new RegExp(`${TOKEN}|pontoon.key`));
}

/** @param {Page} page @param {string} choice A link of the issuer's page. */
async function signInAs(page, choice) {
  await button(page, /^Sign in with 10\./).click();
  await page.getByRole('link', { name: choice }).click();
}

/** @param {Page} page */
async function useSingleSignOn(page) {
  await signInAs(page, 'Cancel');
  await sees(page.getByRole('alert'), 'The identity provider refused the sign-in: access_denied');
  await signInAs(page, 'outsider');
  await sees(page.getByRole('alert'), /claim/);
  assert.equal(await statusOf(page, '/ui/session'), 401);

  await signInAs(page, 'developer');
  await sees(page.locator('.account'), 'oidc:developer');
  assert.equal(new URL(page.url()).pathname, '/ui/apps');

  const field = await typeSomething(page);
  await pontoon('user', 'rm', 'oidc:developer');
  const [other] = await Promise.all([page.context().waitForEvent('page'), ended(page).getByRole('link', { name: 'in a new tab' }).click()]);
  await signInAs(other, 'developer');
  await ended(page).waitFor({ state: 'detached' });
  assert.equal(await field.inputValue(), 'half typed');

  await sees(other.locator('.pulse'), 'Live');
  const [cookies, key] = [await page.context().cookies(), await page.evaluate(() => localStorage.getItem('pontoon.key') ?? '')];
  await signOut(other);
  await seesSignIn(page);
  await page.context().addCookies(cookies);
  const reuse = (/** @type {string} */ old) => fetch('/ui/session', { headers: { 'X-Pontoon-Key': old } }).then(({ status }) => status);
  assert.equal(await other.evaluate(reuse, key), 401);

  await signInAs(other, 'newcomer');
  await sees(other, 'You don’t have access to anything here');
}

export async function anIssuerSignsUsersIn() {
  const staff = { org: 'example' };
  const { issuer, cert } = await startIssuer({ developer: { ...staff, groups: ['sso'] }, newcomer: staff, outsider: { org: 'other' } });
  await kubectl('create rolebinding sso --clusterrole pontoon:deployer --group oidc:sso');
  await pontoon('settings', 'set', `oidc-issuer-url=${issuer}`, 'oidc-client-id=pontoon', `oidc-ca=${cert}`, 'oidc-required-claims=org=example');
  try {
    const page = await freshPage();
    await page.goto(new URL('/ui/apps', await pontoon('ui')).href);
    await useSingleSignOn(page);
  } finally {
    await pontoon('settings', 'unset', 'oidc-issuer-url');
  }
}
