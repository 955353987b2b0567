// The journey through the forms of the Deploy dialog.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';

import { audit, button, confirm, details, PHONE, plan, questions, sees, visit } from './browser.js';
import { get, kubectl, pontoon, SHARED, until, variable } from './cluster.js';
import { commit, privateForge } from './forge.js';

/** @import { Page } from 'playwright-core' */

const VALUE = 'é 日本 🙂\n"a" \'b\' $HOME ${X} $$ # no comment\n\\n ';
/** YAML reads an unquoted `NULL` as null. */
const ENV_FILE = `NULL='${VALUE.replaceAll("'", "\\'")}'\nWORKERS=4 # per core\nQ="a\\nb"`;
const EXPECTED = [`NULL=${VALUE}`, 'WORKERS=4', 'Q=a\nb'];
const COMPOSE = `services:
  web:
    image: idle:1
    deploy: {update_config: {monitor: 1ms}}
    environment: ['NULL=\${NULL}', 'WORKERS=\${WORKERS}', 'Q=\${Q}', 'KEY=\${KEY:-}', 'PASSWORD=\${PASSWORD:-}']
`;
const TOKEN = 'read-only-token';

/** @param {Page} page @param {Record<string, string>} texts */
export async function fillDialog(page, texts) {
  for (const [label, text] of Object.entries(texts)) await page.getByRole('dialog').getByLabel(label, { exact: true }).fill(text);
}

/** @param {Page} page @param {string} source @param {Record<string, string>} texts */
export async function fillDeploy(page, source, texts) {
  await visit(page, '');
  await button(page, 'Deploy').click();
  await button(page, source).click();
  await fillDialog(page, texts);
}

/** @param {Page} page */
async function fromAnImage(page) {
  const dialog = page.getByRole('dialog');
  await fillDeploy(page, 'Image', { Image: 'idle:1', 'Stack name': 'by-image', 'Environment variables': 'PASSWORD=pa$sword' });
  await sees(dialog, 'put the value in single quotes');
  await fillDialog(page, { 'Environment variables': ENV_FILE });
  questions.answer = false;
  await page.keyboard.press('Escape');
  await until('it asks before the text is lost', () => questions.asked.length);
  questions.answer = true;
  await sees(plan(dialog), 'by-image_web');
  await sees(dialog, 'pontoon deploy --image idle:1 --name by-image');

  const write = page.waitForRequest((request) => request.url().includes('/projects/deploy') && request.postDataJSON().reviewed);
  await button(dialog, 'Deploy').dblclick();
  await dialog.waitFor({ state: 'detached' });
  // A request whose response was lost can be sent again.
  assert.ok((await page.request.fetch(await write)).ok());
}

/** @param {Page} page */
async function fromATemplate(page) {
  await fillDeploy(page, 'Template', { 'Stack name': 'by-image' });
  await page.getByRole('radio', { name: /^Idle/ }).check();
  await page.getByText('Custom settings').click();
  await fillDialog(page, { KEY: VALUE, 'Environment variables': ENV_FILE });
  await sees(page.getByRole('dialog'), 'The stack by-image already exists');
  await fillDialog(page, { 'Stack name': 'by-template' });
  await sees(page.getByRole('dialog'), 'pontoon deploy --template idle --name by-template');
  await audit(page, 'the templates');
  await confirm(page, 'Deploy');
}

/** @param {Page} page */
async function fromAPrivateRepository(page) {
  const dialog = page.getByRole('dialog');
  const refuses = async (/** @type {string} */ label, /** @type {Record<string, string>} */ texts, /** @type {string} */ why) => {
    await fillDialog(page, texts);
    await button(dialog, label).click();
    await sees(dialog.getByRole('alert'), why);
  };
  commit('by-git', { 'compose.yaml': COMPOSE });
  const { url, cert } = await privateForge(TOKEN);
  await fillDeploy(page, 'Git', { Repository: `${url}/by-git.git`, 'Environment variables': ENV_FILE });
  await page.getByText('Directory, user and certificate').click();
  await refuses('Deploy', { Token: 'typo', 'Private CA certificate': cert }, 'the credentials were not accepted');
  await refuses('Deploy', { Token: TOKEN, Branch: 'no-such' }, 'branch no-such not found; an empty name');
  await refuses('Deploy', { Branch: '', Domain: 'by-git.example.com' }, 'This repository has a Compose file');
  await audit(page, 'a refused repository');
  assert.doesNotMatch(await kubectl('get stacks,secrets -o name'), /by-git/);
  await fillDialog(page, { Domain: '' });
  await confirm(page, 'Deploy');

  await button(details(page), 'Repository').click();
  await refuses('Save and build', { Token: 'typo' }, 'the credentials were not accepted');
  await confirm(page, 'Cancel');
  const { data, metadata } = await get(`secret ${(await get('stack by-git')).spec.git.secretName}`);
  assert.deepEqual([atob(data.password), metadata.ownerReferences[0].name], [TOKEN, 'by-git']);
}

/** A dry run creates no namespace, so what is in a new one can't be checked yet. @param {Page} page */
async function checkAManifest(page) {
  const map = (/** @type {string} */ namespace) => `---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: by-manifest, namespace: ${namespace}}\n`;
  await fillDeploy(page, 'File', { 'Compose file or manifest': `apiVersion: v1\nkind: Namespace\nmetadata: {name: brand-new}\n${map('brand-new')}${map('absent')}` });
  await button(page, 'Check').click();
  await sees(page.getByRole('dialog').locator('.names li'), /brand-new\/by-manifest.*checked when it is deployed/s);
  await sees(page.getByRole('dialog').locator('.names li'), /absent\/by-manifest.*not found/s);
  await confirm(page, 'Cancel');
}

/** @param {Page} page */
export async function everyDeployFormDeliversItsValues(page) {
  const command = ['sh', '-c', 'trap exit TERM; sleep 9999 & wait'].flatMap((word) => ['--cmd', word]);
  await pontoon('image', 'import', `${variable('PONTOON_MACHINES')}/a/box.tar`, 'idle:1', ...command);
  mkdirSync(`${SHARED}/idle`, { recursive: true });
  writeFileSync(`${SHARED}/idle/idle.yaml`, `x-template: {title: Idle, variables: {KEY: {}, PASSWORD: {kind: password}}}\n${COMPOSE}`);
  await pontoon('template', 'add', `${SHARED}/idle`);

  await page.setViewportSize(PHONE);
  await fromAnImage(page);
  await fromAPrivateRepository(page);
  await fromATemplate(page);
  await checkAManifest(page);
  await fillDeploy(page, 'File', { 'Compose file or manifest': `name: by-file\n${COMPOSE}` });
  await page.getByRole('textbox', { name: 'Environment variables' }).fill(ENV_FILE);
  await button(page, 'Check').click();
  await confirm(page, 'Deploy 1 service');

  const names = ['by-image', 'by-git', 'by-template', 'by-file'];
  const environments = await Promise.all(names.map((name) =>
    until(`${name} runs`, async () => (await pontoon('exec', `${name}_web`, '--', 'cat', '/proc/1/environ')).split('\0'))));
  for (const environment of environments) assert.deepEqual(EXPECTED.filter((line) => !environment.includes(line)), [], environment.join('|'));
  assert.ok(environments[2].includes(`KEY=${VALUE}`) && environments[2].some((line) => /^PASSWORD=[\da-f]{32}$/.test(line)));
  assert.equal((await get('stack by-image')).status.latest, 1);
  await Promise.all([kubectl(`delete stack ${names.join(' ')} --wait=false`), pontoon('template', 'rm', 'idle')]);
}
