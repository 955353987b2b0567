// Works a page of a phone's width with keys alone. What Tab does not reach, these cannot use.

import assert from 'node:assert/strict';

import { button, details, PHONE, signedIn } from './browser.js';
import { until } from './cluster.js';

/** @import { Locator, Page } from 'playwright-core' */

const TABS_MAX = 80;

export const phone = () => signedIn([], { viewport: PHONE });

/** @param {Page} page */
export const dialog = (page) => page.getByRole('dialog');

/** Presses Tab or Shift+Tab until it has the focus, and checks that it is in sight then. @param {Locator} target */
export async function reach(target) {
  let handle = await target.elementHandle();
  for (let presses = 0; presses < TABS_MAX; presses += 1) {
    const key = await handle?.evaluate((element) => {
      if (!element.isConnected) return 'replaced';
      const focused = document.activeElement ?? document.body;
      if (focused !== element) return element.compareDocumentPosition(focused) & Node.DOCUMENT_POSITION_FOLLOWING ? 'Shift+Tab' : 'Tab';
      const { left, top, width, height } = element.getBoundingClientRect();
      return element.contains(document.elementFromPoint(left + Math.min(width / 2, 20), top + Math.min(height / 2, 12))) ? '' : 'hidden';
    });
    assert.notEqual(key, 'hidden', `${target} has the focus, but is not in sight`);
    if (!key) return;
    if (key === 'replaced') handle = await target.elementHandle();
    else await target.page().keyboard.press(key);
  }
  assert.fail(`Tab does not reach ${target}`);
}

/** @param {Locator} target */
export async function press(target) {
  await reach(target.and(target.page().locator(':not(:disabled)')));
  await target.page().keyboard.press('Enter');
}

/** Replaces the text of a field, as by pasting. @param {Locator} field @param {string} text */
export async function enter(field, text) {
  await reach(field);
  await field.page().keyboard.press('Control+a');
  await field.page().keyboard.insertText(text);
}

/** Fills the dialog's fields by their labels. In a list, the text selects an option. @param {Page} page @param {Record<string, string>} texts */
export async function fill(page, texts) {
  for (const [label, text] of Object.entries(texts)) {
    const field = dialog(page).getByLabel(label, { exact: true });
    if (!await field.evaluate((element) => element.matches('select'))) await enter(field, text);
    else await reach(field).then(() => page.keyboard.type(text));
  }
}

/** Presses a button of the dialog, and waits until that has closed. @param {Page} page @param {string | RegExp} name */
export async function submit(page, name) {
  await press(button(dialog(page), name));
  await dialog(page).waitFor({ state: 'detached' });
}

/** @param {Page} page @param {string} name */
export const showTab = (page, name) => press(details(page).getByRole('navigation').getByRole('link', { name, exact: true }));

/** Opens an object or a view by the search. @param {Page} page @param {string} text @param {string} kind */
export async function find(page, text, kind) {
  await page.keyboard.press('Control+k');
  await enter(page.getByRole('combobox', { name: 'Search everything' }), text);
  const match = page.getByRole('option').filter({ has: page.locator('small').getByText(kind, { exact: true }) })
    .filter({ has: page.locator('b').getByText(text, { exact: true }) }).first();
  await match.waitFor();
  await until('the match is chosen', async () => await match.getAttribute('aria-selected') === 'true' || page.keyboard.press('ArrowDown'));
  await page.keyboard.press('Enter');
  await dialog(page).waitFor({ state: 'detached' });
}
