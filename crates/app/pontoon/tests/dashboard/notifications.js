// Journeys to a channel, a silence, and what the history keeps of a deleted app.

import assert from 'node:assert/strict';
import { text } from 'node:stream/consumers';

import { audit, button, confirm, details, rows, sees, visit } from './browser.js';
import { apply, kubectl, serve } from './cluster.js';
import { deployment, object, shell, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

/** @param {Page} page */
export async function aChannelIsTestedAndAProblemSilenced(page) {
  await shop();
  /** @type {string[]} */
  const messages = [];
  let status = 200;
  await apply(object('Pod', 'loner', { spec: { terminationGracePeriodSeconds: 0, containers: [{ name: 'loner', ...shell('exit 1') }] } }));
  const url = await serve(async (request, response) => {
    if (request.url === '/hook') messages.push(await text(request));
    response.writeHead(request.url === '/hook' ? status : 404).end();
  });
  await visit(page, 'setup');
  await button(page, 'Add a channel').click();
  await page.getByLabel('Type').selectOption('webhook');
  await page.getByLabel('URL').fill(`${url}/wrong`);
  await button(page, 'Test and save').click();
  await sees(page.getByRole('dialog').getByRole('alert'), '404');
  await audit(page, 'a channel that fails');
  await page.getByLabel('URL').fill(`${url}/hook`);
  await confirm(page, 'Test and save');
  assert.match(messages[0], /test/i);
  status = 500;
  await button(page, 'Test webhook').click();
  await button(page.getByRole('dialog'), 'Send').click();
  await sees(page.getByRole('dialog').getByRole('alert'), '500');
  await sees(page.locator('#view tr'), /webhook.*Failing.*500/s);
  status = 200;
  await confirm(page, 'Send');

  await visit(page, '?ns=shop&open=Pod/shop/loner');
  await button(details(page), 'Silence').click();
  await sees(page.getByRole('dialog'), 'pontoon notify silence loner -n shop --for 2h');
  await confirm(page, 'Silence');
  await sees(details(page), 'Silenced until');
  await sees(rows(page), /shop\/loner.*Silenced/s);
  await kubectl('delete pod loner -n shop');
  await visit(page, 'setup?ns=');
  await button(page, 'Add a silence').click();
  await page.getByLabel('App, stack, host or node').fill('shopap');
  await button(page.getByRole('dialog'), 'Silence').click();
  await sees(page.getByRole('dialog'), 'matches nothing');
  await confirm(page, 'Done');
  await audit(page, 'a channel and a silence');
  for (const name of ['shop/loner', 'shopap']) {
    await button(page, `End the silence for ${name}`).click();
    await confirm(page, 'End the silence');
  }
  await button(page, 'Remove webhook').click();
  await confirm(page, 'Remove');
  await sees(page, /No alerts are set up.*Nothing is silenced/s);
}

/** @param {Page} page */
export async function theHistoryOutlivesAnApp(page) {
  await shop();
  await apply(deployment('importer', 1, { ...shell('echo FATAL the feed is empty; exit 1'), resources: {} }));
  await visit(page, 'past?q=importer');
  await sees(page.getByRole('row'), /shop\/importer.*Crash/s);
  await kubectl('delete deployment importer -n shop --cascade=foreground');
  await page.getByRole('link', { name: 'Logs of importer' }).click();
  await sees(page.getByRole('log').locator('.failing'), 'FATAL the feed is empty');
}
