// The everyday jobs, each on a phone's width, by keyboard, and without a shell or an edit of YAML.
// Finding why an app is down is in `problems.js`.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync } from 'node:fs';

import { audit, button, details, freshPage, plan, sees, statusOf, visit } from './browser.js';
import { get, kubectl, pontoon, SHARED, until } from './cluster.js';
import { dialog, enter, fill, find, phone, press, reach, showTab, submit } from './keyboard.js';
import { shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

const NOTES = `name: notes
services:
  web:
    image: pontoon.local/hello
    expose: ["8080"]
  worker:
    image: box:1
    command: [sh, -c, 'echo "ERROR the greeting is $$GREETING"; trap exit TERM; sleep 1000 & wait']
    environment:
      GREETING: \${GREETING}
    volumes: ["data:/data"]
volumes:
  data:
`;

/** @param {number} number */
const deployed = (number) => until(`deployment ${number} has succeeded`, async () => (await get('stack notes')).status.current === number);

/** @param {Page} page */
async function deployAComposeFile(page) {
  // The key does nothing until the dashboard knows that the user may deploy.
  await page.locator('#deploy:enabled').waitFor({ state: 'attached' });
  await page.keyboard.press('d');
  await fill(page, { 'Compose file or manifest': NOTES });
  await enter(page.getByRole('textbox', { name: 'Environment variables' }), 'GREETING=hello');
  await press(button(page, 'Check'));
  await sees(plan(dialog(page)), /add\s+service notes_worker/);
  await audit(page, 'the checked file');
  await submit(page, 'Deploy 2 services');
  // The rollout itself is only shown if it was still running when the page had loaded.
  await sees(details(page), /Running\s*Deployment 1/);
}

/** @param {Page} page @param {string} text */
async function readTheLog(page, text) {
  await showTab(page, 'Logs');
  await sees(page.getByRole('log').locator('.failing:has(svg)'), text);
}

/** @param {Page} page */
async function changeAVariable(page) {
  await showTab(page, 'Variables');
  await sees(details(page), /GREETING/);
  assert.doesNotMatch(await details(page).innerText(), /hello/);
  await press(button(page, 'Change GREETING'));
  await fill(page, { Value: 'good $day' });
  await sees(plan(dialog(page)), /change\s+variable GREETING/);
  await sees(dialog(page), 'pontoon env set GREETING=VALUE --stack notes');
  await audit(page, 'a changed variable');
  await submit(page, 'Save and deploy');
  await readTheLog(page, 'the greeting is good $day');
  await deployed(2);
}

/** @param {Page} page */
async function rollBack(page) {
  await showTab(page, 'Deployments');
  await sees(details(page).getByRole('row'), /#2.*change GREETING/s);
  await press(button(page, 'Roll back to 1'));
  await sees(plan(dialog(page)), /change\s+variable GREETING/);
  await submit(page, 'Roll back');
  await sees(details(page), /Deployment 3\s*Succeeded/);
  assert.deepEqual((await get('stack notes')).spec.version.variables, { GREETING: 'hello' });

  // Its pod is gone.
  await showTab(page, 'Logs');
  await press(button(page, 'Older logs'));
  await enter(page.getByLabel('Text'), 'GOOD $');
  await page.keyboard.press('Enter');
  await sees(page.getByRole('log').locator('mark'), 'good $');
  await audit(page, 'older logs');
}

/** @param {Page} page */
async function addADomain(page) {
  await showTab(page, 'Domains');
  await press(button(page, 'Add a domain'));
  await fill(page, { Domain: 'notes.example.com', Service: 'web', Port: '8080' });
  await sees(plan(dialog(page)), /add\s+domain notes.example.com/);
  await submit(page, 'Add and deploy');
  await sees(details(page).getByRole('row').filter({ hasText: 'notes.example.com' }), /HTTPS.*notes_web:8080/s);
  await audit(page, 'the domains');
}

/** @param {Page} page */
async function scale(page) {
  await find(page, 'notes_web', 'Swarm service');
  await press(button(details(page), 'Scale'));
  await fill(page, { Replicas: '2' });
  await submit(page, 'Scale');
  await sees(details(page), '2/2 running');
  await deployed(5);
}

/** Opens a shell in the worker, and runs a command. @param {Page} page @param {string} line @param {RegExp} answer */
async function inAShell(page, line, answer) {
  await find(page, 'notes_worker', 'Swarm service');
  await sees(details(page).locator('header'), '1/1 running');
  await showTab(page, 'Terminal');
  const lines = page.frameLocator('#terminal').locator('.xterm-rows > div');
  await sees(lines, '#');
  await page.keyboard.type(`${line}\n`);
  await sees(lines, answer);
  await page.keyboard.press('Control+]');
  await until('the dashboard has the keys again', () => page.evaluate(() => document.activeElement?.id !== 'terminal'));
}

/** @param {Page} page */
async function backUpAndRestore(page) {
  await inAShell(page, 'echo first >/data/a; cat /data/a', /^first/);
  mkdirSync(`${SHARED}/backups`, { recursive: true });
  await pontoon('backup', 'setup', `${SHARED}/backups`);
  await find(page, 'notes_data', 'Volume');
  await press(button(page, 'Back up now'));
  await submit(page, 'Back up now');

  await inAShell(page, 'echo second >/data/a; cat /data/a', /^second/);
  await find(page, 'notes_data', 'Volume');
  // The oldest: the round that the setup has begun may come to the volume late.
  await press(button(page, /^Restore /).last());
  await sees(dialog(page), 'This replaces the data of notes_data with the backup');
  await audit(page, 'the restore');
  await press(button(dialog(page), 'Restore'));
  await submit(page, 'Done');
  await sees(details(page), /No snapshots yet.*Replaced data/s);
  await inAShell(page, 'cat /data/a', /^first/);
}

export async function aPhoneRunsAStack() {
  const page = await phone();
  await deployAComposeFile(page);
  await readTheLog(page, 'the greeting is hello');
  await changeAVariable(page);
  await rollBack(page);
  await addADomain(page);
  await deployed(4);
  await scale(page);
  await backUpAndRestore(page);

  await find(page, 'notes', 'Stack');
  await press(button(details(page), 'Delete'));
  await submit(page, 'Delete');
  await kubectl('wait --for delete stack/notes');
  // Its volume stays, and a template's new password would not fit that.
  await page.keyboard.press('d');
  await press(button(page, 'Template'));
  await fill(page, { 'Stack name': 'notes' });
  await sees(dialog(page), 'the volume notes_data has data that a new password can\'t open');
}

export async function aPhoneChangesAnAppAndASecret() {
  await shop();
  const page = await phone();
  await find(page, 'search', 'Deployment');
  await showTab(page, 'Variables');
  await press(button(page, 'Add a variable'));
  await fill(page, { Name: 'INDEX', Value: 'all products' });
  await submit(page, 'Save');
  await showTab(page, 'Domains');
  await press(button(page, 'Add a domain'));
  await fill(page, { Domain: 'search.example.com', Port: '8080' });
  await submit(page, 'Add');
  await sees(details(page).getByRole('row').filter({ hasText: 'search.example.com' }), /search:8080.*left/s);
  await press(button(page, 'Remove search.example.com'));
  await submit(page, 'Remove');
  await press(button(details(page), 'Image'));
  await fill(page, { Image: 'box:1' });
  await sees(dialog(page), 'kubectl set image deployment/search -n shop search=box:1');
  await submit(page, 'Save');
  const { metadata, spec: { template: { spec: { containers: [{ image, env }] } } } } = await get('deployment search -n shop');
  assert.deepEqual([image, env, metadata.annotations['pontoon.io/ingress']], ['box:1', [{ name: 'INDEX', value: 'all products' }], undefined]);

  await kubectl('create secret generic mail -n shop --from-literal key=old');
  await find(page, 'mail', 'Secret');
  await press(button(page, 'Edit'));
  await enter(page.getByRole('textbox', { name: 'key' }), 'new');
  await press(button(details(page), 'Save'));
  await submit(page, 'Save');
  assert.equal(atob((await get('secret mail -n shop')).data.key), 'new');
}

export async function aPhoneAddsANodeAndAUser() {
  await shop();
  const page = await phone();
  await page.keyboard.press('3');
  await press(page.locator('#view').getByRole('link', { name: 'Add a node' }));
  await press(button(page, 'Add a node'));
  await press(button(page, 'Show the command'));
  await sees(dialog(page), `pontoon install --join ${await pontoon('join-token', 'worker', '--quiet')}@`);
  await audit(page, 'the command that joins');
  await submit(page, 'Done');

  await press(page.getByRole('link', { name: 'Users' }));
  await press(button(page, 'Invite a user'));
  await sees(dialog(page), /In the namespace default, pontoon:deployer can deploy.*no access to the servers/);
  await fill(page, { Name: 'ann', Role: 'cluster-admin', Namespace: 'shop' });
  await sees(dialog(page), /In the namespace shop, cluster-admin can.*as root on your nodes/s);
  await fill(page, { Role: 'edit' });
  await audit(page, 'the invitation');
  await press(button(dialog(page), 'Invite'));
  await reach(button(page, 'Save the kubeconfig'));
  const [download] = await Promise.all([page.waitForEvent('download'), page.keyboard.press('Enter')]);
  assert.match(readFileSync(await download.path(), 'utf8'), /client-key-data/);
  const ann = await freshPage();
  await ann.goto(await dialog(page).locator('.value code').innerText());
  await sees(ann.locator('.account'), 'ann');
  const secrets = (/** @type {string} */ namespace) => statusOf(ann, `/api/v1/namespaces/${namespace}/secrets`);
  assert.deepEqual([await secrets('shop'), await secrets('default'), await statusOf(ann, '/pontoon/v1/users')], [200, 403, 403]);
  await ann.keyboard.press('6');
  await button(ann, 'Add a channel').waitFor();
  assert.equal(await ann.getByRole('link', { name: 'Users' }).count(), 0);
  await visit(ann, 'apps/volumes?open=PersistentVolumeClaim/shop/db-data');
  await details(ann).getByRole('heading', { name: 'Backups' }).waitFor();
  await visit(ann, 'past/logs');
  assert.equal(await ann.locator('#view').getByLabel('Namespace').inputValue(), 'shop');

  await submit(page, 'Done');
  await press(button(page, 'Remove ann'));
  await submit(page, 'Remove');
  await until('her session has ended', async () => await secrets('shop') === 401);
}
