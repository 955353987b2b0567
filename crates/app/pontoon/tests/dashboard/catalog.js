// What Consul's catalog says about health, folders and hidden entries.

import assert from 'node:assert/strict';

import { button, confirm, rows, sees, visit } from './browser.js';
import { consul, pontoon } from './cluster.js';

/** @param {import('playwright-core').Page} page */
export async function theCatalogShowsWhatIsThere(page) {
  const Check = { CheckID: 'ping', Name: 'ping', Status: 'critical' };
  await consul('catalog/register', JSON.stringify({ Node: 'fax-host', Address: '10.9.9.9', Service: { Service: 'fax' }, Check }));
  await visit(page, 'catalog');
  await sees(rows(page).filter({ hasText: 'fax' }), '0/1 passing');
  await consul('catalog/deregister', '{"Node": "fax-host"}');

  await consul('kv/newdir/', '');
  await visit(page, 'catalog/keys');
  const folder = rows(page).filter({ hasText: 'newdir/' });
  await sees(folder, '0 keys');
  await folder.click();
  await sees(page, 'No keys here');
  await button(page, 'Delete folder').click();
  await confirm(page, 'Delete folder');
  await assert.rejects(consul('kv/newdir/'));

  await pontoon('acl', 'enable');
  try {
    await visit(page, 'catalog');
    await page.reload();
    await sees(page, 'No services are visible without a token');
  } finally {
    await pontoon('acl', 'disable', '--yes');
  }
}
