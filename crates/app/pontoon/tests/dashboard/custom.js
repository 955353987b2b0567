// Custom resources, as an operator such as cert-manager writes them.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, rows, sees, signedIn, tab, visit } from './browser.js';
import { apply, get, kubectl, until } from './cluster.js';
import { object, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

const VERSION = 'tls.example.com/v1beta2';
const MARKUP = '<img src=x id=injected>';

/** @param {string} kind @param {string[][]} columns Names, types and paths. */
function definition(kind, columns) {
  const plural = `${kind.toLowerCase()}s`;
  const version = {
    name: 'v1beta2', served: true, storage: true,
    schema: { openAPIV3Schema: { 'type': 'object', 'x-kubernetes-preserve-unknown-fields': true } },
    additionalPrinterColumns: columns.map(([name, type, jsonPath]) => ({ name, type, jsonPath })),
  };
  const spec = { group: 'tls.example.com', scope: 'Namespaced', names: { kind, plural }, versions: [version] };
  return { apiVersion: 'apiextensions.k8s.io/v1', kind: 'CustomResourceDefinition', metadata: { name: `${plural}.tls.example.com` }, spec };
}

/** @param {string} kind @param {string} name @param {string} [problem] */
function custom(kind, name, problem) {
  const ready = { type: 'Ready', status: problem ? 'False' : 'True', reason: problem ? 'Pending' : 'Issued', message: problem };
  const notAfter = new Date(Date.now() + 30.5 * 86_400_000).toISOString();
  return object(kind, name, { spec: { secretName: `${name}-tls` }, status: { conditions: [ready], notAfter } }, VERSION);
}

/** kubectl may have cached the kinds before these were there. @param {object[]} items */
const write = (...items) => until('the objects are written', () => apply(...items));

/** @param {Page} page */
export async function aCertificateSaysWhyItIsNotReady(page) {
  await shop();
  await visit(page, 'apps/custom');
  await sees(page, 'No custom resources');
  await write(definition('Order', []), definition('Certificate', [['Secret', 'string', '.spec.secretName'], ['Expires', 'date', '.status.notAfter']]));
  await write(custom('Certificate', 'api'), custom('Certificate', 'www', `Waiting for an order ${MARKUP}`));
  const { uid } = (await until('www is there', () => get('certificates.tls.example.com www -n shop'))).metadata;
  const order = custom('Order', 'www-1', 'The host does not resolve');
  Object.assign(order.metadata, { ownerReferences: [{ apiVersion: VERSION, kind: 'Certificate', name: 'www', uid }] });
  await write(order);
  await sees(rows(page), /Certificate\s*2/);
  await audit(page, 'kinds');

  await page.locator('body').press('/');
  await page.getByRole('combobox', { name: 'Search everything' }).fill('certificates');
  await page.getByRole('option', { name: 'certificates.tls.example.com' }).click();
  await page.mouse.move(0, 0);
  await sees(rows(page).first(), /www\s*Not ready\s*Pending: waiting for an order <img.*www-tls\s*in 30 d/s);
  await rows(page).first().getByRole('link').click();
  await sees(details(page).locator('tbody'), MARKUP);
  await sees(details(page).locator('.related'), /www-1.*the host does not resolve/s);
  assert.equal(await page.locator('#injected').count(), 0);
  await audit(page, 'a custom object');
  await tab(page, 'YAML').click();
  await sees(details(page).locator('.source'), 'secretName: www-tls');

  const viewer = await signedIn(['--read-only']);
  await viewer.goto(page.url());
  await sees(details(viewer), 'You may not list certificates.tls.example.com');

  await write(custom('Certificate', 'www'));
  await sees(details(page).locator('.title'), /Certificate\s*Ready/);
  await button(details(page), 'Delete').click();
  await confirm(page, 'Delete');
  await page.mouse.move(0, 0);
  await rows(page).filter({ hasText: 'www' }).waitFor({ state: 'detached' });
  await until('the kinds are deleted', async () => {
    await kubectl('delete crd certificates.tls.example.com orders.tls.example.com --ignore-not-found --wait=false');
    return true;
  });
  await sees(page.locator('#view'), 'The cluster has no kind Certificate.tls.example.com');
}
