// Chromium, and what the journeys do with a page again and again.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';

import { pontoon, TIMEOUT_MS, until, variable } from './cluster.js';

/** @import { BrowserContextOptions, Locator, Page } from 'playwright-core' */

const require = createRequire(`${variable('PONTOON_BROWSER_PACKAGES')}/`);
/** @type {import('playwright-core')} */
const { chromium } = require('playwright-core');
const AXE = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');
/** A directory that replaces the files in the binary, so that a change of them needs no build. */
const ASSETS = process.env.PONTOON_PAGE_ASSETS;

export const WIDE = { width: 1440, height: 860 };
export const PHONE = { width: 360, height: 740 };

export const browser = await chromium.launch({
  executablePath: variable('PONTOON_CHROMIUM'),
  args: ['--no-proxy-server', '--disable-gpu', '--disable-lcd-text', '--font-render-hinting=none'],
});

/** Exceptions, violations of the dashboard's policy, and requests to other hosts. @type {string[]} */
export const faults = [];

/** What the browser has asked before something typed is lost, and what it's told. */
export const questions = { asked: /** @type {string[]} */ ([]), answer: true };

/** A browser without cookies. @param {BrowserContextOptions} [options] */
export async function freshPage(options) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: WIDE, timezoneId: 'Asia/Kolkata', ...options });
  context.setDefaultTimeout(TIMEOUT_MS);
  if (ASSETS) await context.route('**/ui/assets/**', (route) => route.fulfill({ path: join(ASSETS, route.request().url().replace(/.*?\/ui\/assets\/\w+/, '')) }));
  const page = await context.newPage();
  page.on('dialog', (question) => {
    questions.asked.push(question.message() || question.type());
    (questions.answer ? question.accept() : question.dismiss()).catch(() => {});
  });
  Object.assign(questions, { asked: [], answer: true });
  page.on('pageerror', (error) => faults.push(String(error.stack)));
  page.on('console', (message) => /Content Security Policy|Trusted/.test(message.text()) && faults.push(message.text()));
  page.on('requestfailed', (request) => request.failure()?.errorText.includes('NETWORK_CHANGED') && faults.push('the network has changed'));
  page.on('request', (request) => {
    const { protocol, hostname } = new URL(request.url());
    if (protocol.startsWith('http') && !/^(10|127)\./.test(hostname)) faults.push(`a request for ${request.url()}`);
  });
  return page;
}

/** @param {string[]} [options] Of `pontoon ui`. @param {BrowserContextOptions} [context] */
export async function signedIn(options = [], context) {
  const page = await freshPage(context);
  await page.goto(await pontoon('ui', ...options));
  await sees(page.locator('.pulse'), 'Live');
  return page;
}

/** Goes to an address below /ui/ as a link does, without loading the dashboard again. @param {Page} page @param {string} path */
export async function visit(page, path) {
  await page.mouse.move(0, 0);
  await page.evaluate((to) => {
    history.pushState(null, '', `/ui/${to}`);
    dispatchEvent(new PopStateEvent('popstate'));
    return new Promise(requestAnimationFrame);
  }, path);
}

/**
 * Like `page.route`, which can return before a busy page sends its requests through the handler.
 * @param {Page} page @param {Parameters<Page['route']>} args
 */
export async function intercept(page, ...args) {
  await page.route(...args);
  await page.route('**/ui/probe', (route) => route.fulfill({ status: 204 }));
  await until('requests are intercepted', () => page.evaluate(async () => (await fetch('/ui/probe')).status === 204));
}

/** Waits until the text is in sight. @param {Page | Locator} where @param {string | RegExp} text */
export const sees = (where, text) =>
  ('goto' in where ? where.locator('body') : where).filter({ hasText: text }).first().waitFor();

/** @param {Page | Locator} where @param {string | RegExp} name */
export const button = (where, name) => where.getByRole('button', { name, exact: true });
/** @param {Page} page */
export const details = (page) => page.getByRole('region', { name: 'Details' });
/** @param {Page} page @param {string} name */
export const tab = (page, name) => details(page).getByRole('navigation').getByRole('link', { name });
/** @param {Locator} where */
export const plan = (where) => where.getByRole('list', { name: 'Plan' });
/** The rows of the view's list. @param {Page} page */
export const rows = (page) => page.locator('#view [role=rowgroup] > [role=row]');

/** Presses a button of the dialog, and waits until that has closed. @param {Page} page @param {string | RegExp} name */
export async function confirm(page, name) {
  // A plan that arrives may move the button.
  await page.evaluate(() => new Promise(requestAnimationFrame));
  await page.locator('.proposal > .loading').waitFor({ state: 'detached' });
  await button(page.getByRole('dialog'), name).click();
  await page.getByRole('dialog').waitFor({ state: 'detached' });
}

/** Fails if axe finds anything, or the dashboard is wider than the window. @param {Page} page @param {string} what */
export async function audit(page, what) {
  if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(AXE);
  const findings = await page.evaluate(async () => {
    /** @type {import('axe-core')} */
    const axe = /** @type {any} */ (window).axe;
    // Of hundreds of like lines, some suffice.
    const { violations } = await axe.run({ exclude: ['.log > :nth-last-child(n+20)', '.source > :nth-child(n+20)'] },
      { resultTypes: ['violations'], iframes: false, preload: false });
    const found = violations.flatMap(({ id, nodes }) => nodes.slice(0, 3).map((node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`));
    return document.body.scrollWidth > innerWidth ? [...found, 'it is wider than the window'] : found;
  });
  assert.deepEqual(findings, [], what);
}

/** @param {Page} page @param {string} path @param {{method: string, body?: string}} [init] The status of a request in the dashboard's own name. */
export const statusOf = (page, path, init) => page.evaluate(async ({ path, init }) => {
  const headers = { 'X-Pontoon-Key': localStorage.getItem('pontoon.key') ?? '', 'Content-Type': 'application/json' };
  return (await fetch(path, { headers, ...init })).status;
}, { path, init });
