// Journeys from an image, a template and a repository to a stack, that of a team with one
// namespace, and the edits of a Compose file.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';

import { audit, button, confirm, details, plan, rows, sees, signedIn, statusOf, tab, visit } from './browser.js';
import { apply, get, kubectl, pontoon, SHARED, until } from './cluster.js';
import { fillDeploy, fillDialog } from './deploys.js';
import { commit, repository } from './forge.js';

/** @import { Page } from 'playwright-core' */

/** @param {Page} page */
export async function anImageBecomesAStack(page) {
  await fillDeploy(page, 'Image', { Image: 'pontoon.local/hello', 'Stack name': 'site', Domain: 'site.example.com', Port: '8080', 'Environment variables': 'MODE=live' });
  await audit(page, 'the form of an image');
  await confirm(page, 'Deploy');
  await details(page).getByRole('link', { name: 'https://site.example.com' }).waitFor();

  // The forms of its app change the stack.
  await details(page).getByRole('link', { name: 'web' }).first().click();
  await tab(page, 'Variables').click();
  await button(page, 'Add a variable').click();
  await page.getByLabel('Name', { exact: true }).fill('COLOUR');
  await page.getByLabel('Value').fill('blue');
  await confirm(page, 'Save and deploy');
  await sees(details(page), /COLOUR\s*from a variable.*MODE\s*from a variable/s);
  const secret = await details(page).getByRole('link', { name: 'site-web-variables' }).innerText();
  assert.deepEqual((await get(`secret ${secret}`)).data, { COLOUR: btoa('blue'), MODE: btoa('live') });

  await tab(page, 'Overview').click();
  await details(page).getByRole('link', { name: 'site', exact: true }).click();
  await button(details(page), 'Delete').click();
  await confirm(page, 'Delete');
  await rows(page).filter({ hasText: 'site' }).waitFor({ state: 'detached' });
}

/** @param {Page} page */
export async function aCatalogIsSearched(page) {
  for (let number = 0; number < 70; number += 1) {
    const directory = `${SHARED}/catalog/blueprints/app${number}`;
    mkdirSync(directory, { recursive: true });
    writeFileSync(`${directory}/meta.json`, JSON.stringify({ name: `App ${number}`, tags: [`tag-${number}`] }));
    writeFileSync(`${directory}/docker-compose.yml`, 'services: {web: {image: pontoon.local/hello, env_file: .env, cap_add: [NET_ADMIN]}}');
    writeFileSync(`${directory}/template.toml`, 'config.env.KEY = "${password:20}"\nconfig.env.ADMIN_PASSWORD = "admin"');
  }
  await pontoon('template', 'add', `${SHARED}/catalog`);

  const dialog = page.getByRole('dialog');
  await fillDeploy(page, 'Template', {});
  await sees(dialog, 'Showing 60 of 75 templates');
  await page.getByLabel('Search templates').fill('TAG-69');
  await sees(dialog, 'fixed values for ADMIN_PASSWORD');
  await sees(dialog, '--grant capability=NET_ADMIN');
  for (const box of await dialog.getByLabel('Deploy it anyway').all()) await box.check();
  await audit(page, 'a catalog');
  await confirm(page, 'Deploy');
  const { spec } = await get('stack app69');
  assert.deepEqual([spec.grants, spec.version.variables.KEY.length], [['capability=NET_ADMIN'], 20]);
  await kubectl('delete stack app69 --wait=false');
  await pontoon('template', 'rm', 'catalog');
}

/** @param {string} volume */
const ledger = (volume) => `name: ledger
services:
  web: {image: pontoon.local/hello, volumes: ["${volume}:/data"], deploy: {update_config: {monitor: 1ms}}}
volumes: {${volume}: {}}
`;

/** @param {Page} page */
export async function aDestructiveChangeNeedsConsent(page) {
  const dialog = page.getByRole('dialog');
  const check = async (/** @type {string} */ volume) => {
    await fillDeploy(page, 'File', { 'Compose file or manifest': ledger(volume) });
    await button(page, 'Check').click();
    await sees(plan(dialog), `ledger_${volume}`);
  };
  await check('rows');
  await confirm(page, 'Deploy 1 service');
  await sees(details(page), /Running\s*Deployment 1/);

  await check('typo');
  await sees(dialog.locator('.caution'), 'ledger_rows');
  await audit(page, 'a destructive change');
  await button(dialog, 'Deploy 1 service').click();
  assert.equal((await get('stack ledger')).spec.version.files['compose.yaml'], ledger('rows'));
  await dialog.getByLabel('Deploy it anyway').check();
  await confirm(page, 'Deploy 1 service');
  await sees(details(page), /Running\s*Deployment 2/);

  await button(details(page), 'Stop').click();
  await confirm(page, 'Stop');
  await sees(rows(page), /ledger.*Stopped/s);
  await button(details(page), 'Start').click();
  await confirm(page, 'Start');
  await sees(details(page), '1/1 running');

  await visit(page, 'apps/volumes');
  await rows(page).getByRole('link', { name: 'ledger_rows' }).first().click();
  await sees(details(page), /Needed by\s*earlier version of ledger/);
  await kubectl('delete stack ledger --wait=false');
}

const BOARD = `name: board
services:
  web:
    image: pontoon.local/hello
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 1ms}}
    environment:
      URL: db://\${PASSWORD}@db
`;

/** @param {Page} page */
async function pasteAManifest(page) {
  await fillDeploy(page, 'File', { 'Compose file or manifest': 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: pasted}\ndata: {a: b}\n' });
  await button(page, 'Check').click();
  await sees(page.getByRole('dialog').locator('.names'), /team\/pasted\s*ConfigMap\s*new/);
  await confirm(page, 'Deploy 1 object');
  assert.deepEqual((await get('configmap pasted -n team')).data, { a: 'b' });
}

/** @param {Page} page */
async function keepALogin(page) {
  await visit(page, 'setup/registries');
  await button(page, 'Add credentials').click();
  await fillDialog(page, { Registry: 'registry.test:5000/team', User: '<b>robot</b>', 'Token or password': 'hunter2' });
  await button(page, 'Save').click();
  await sees(page.getByRole('dialog'), 'The credentials were saved, but could not be verified: ');
  await confirm(page, 'Done');
  await sees(page.getByRole('row'), /registry.test:5000\/team\s*<b>robot<\/b>.*tom/s);
  await audit(page, 'the logins');
  assert.equal(await statusOf(page, '/logins/default'), 403);
  assert.equal(await page.evaluate(async () => (await fetch('/logins/team')).status), 401, 'the cookie alone');
  await button(page, 'Remove registry.test:5000/team').click();
  await confirm(page, 'Remove');
  await sees(page, 'No credentials yet');
}

/** @param {Page} page */
async function changeGrants(page) {
  await tab(page, 'Grants').click();
  await button(page, 'Add a grant').click();
  await fillDialog(page, { Value: '*.team.test' });
  await sees(page.getByRole('dialog'), "pontoon stack grant board -n team 'domain=*.team.test'");
  await confirm(page, 'Add');
  await button(page, 'Remove domain=*.team.test').click();
  await confirm(page, 'Remove');
  await sees(details(page), 'No grants');

  await button(page, 'Add a grant').click();
  await page.getByLabel('Kind').selectOption('host-path');
  await fillDialog(page, { Value: '/srv' });
  await button(page.getByRole('dialog'), 'Add').click();
  await sees(page.getByRole('alert'), 'host-path=/srv');
  await confirm(page, 'Cancel');
}

/** @param {Page} page */
async function scheduleUpdates(page) {
  await tab(page, 'Updates').click();
  await sees(details(page), 'Automatic updates are off');
  await button(page, 'Set a schedule').click();
  await fillDialog(page, { Schedule: '0 4 1 1 *' });
  await sees(page.getByRole('dialog'), "pontoon updates schedule '0 4 1 1 *' --stack board -n team");
  await confirm(page, 'Save');
  await sees(details(page), /Next run\s*\d{4}-/);
  await button(details(page), 'Turn off').click();
  await confirm(page, 'Turn off');
  await until('the schedule is gone', async () => !(await get('stack board -n team')).spec.updates);
}

/** @param {Page} page */
async function approveACommit(page) {
  const url = `${await repository('board', { 'compose.yaml': `${BOARD}    ports: ["8391:8080"]\n` })}/board.git`;
  await fillDeploy(page, 'Git', { Repository: 'git@git.test:board.git', 'Deploy key': 'not sent' });
  await sees(page.getByRole('dialog'), '-n team --git-key-file FILE');
  await fillDialog(page, { Repository: url, 'Stack name': 'wall', 'Environment variables': 'PASSWORD=x' });
  await confirm(page, 'Deploy');
  await sees(details(page), /Running\s*Deployment 1/);
  await sees(details(page), /Commit\s*[\da-f]{7}\s*change/);
  assert.equal((await get('stack wall -n team')).spec.git.secretName, undefined);

  commit('board', { 'compose.yaml': `${BOARD}    ports: ["8392:8080"]\n` });
  await button(details(page), 'Redeploy').click();
  await confirm(page, 'Redeploy');
  await sees(details(page).getByRole('row'), 'port=8392');
  await audit(page, 'a commit that waits');
  await button(page, 'Approve').click();
  await confirm(page, 'Approve');
  await until('the commit is deployed', async () => (await get('stack wall -n team')).status.latest === 2);
}

export async function aTeamDeploysInItsNamespace() {
  await apply({ apiVersion: 'v1', kind: 'Namespace', metadata: { name: 'team' } });
  await pontoon('user', 'add', 'tom', '--role', 'edit', '-n', 'team');
  // To follow a repository takes the permission to build.
  await kubectl('create rolebinding builds -n team --clusterrole pontoon:deployer --user tom');
  const page = await signedIn(['--user', 'tom']);
  await pasteAManifest(page);
  await keepALogin(page);

  await fillDeploy(page, 'File', { 'Compose file or manifest': BOARD });
  await page.getByRole('textbox', { name: 'Environment variables' }).fill('PASSWORD=secret');
  await sees(page.getByRole('dialog'), 'pontoon deploy --name board -n team');
  await button(page, 'Check').click();
  await confirm(page, 'Deploy 1 service');
  await sees(details(page), /Running\s*Deployment 1/);
  await scheduleUpdates(page);
  await changeGrants(page);

  await kubectl('scale deployments --all -n team --replicas 0');
  await tab(page, 'Overview').click();
  await sees(details(page).locator('.names'), 'board_web was scaled from 1 to 0');
  await button(page, 'Deploy again').click();
  await confirm(page, 'Deploy again');
  await sees(details(page), '1/1 running');
  await details(page).getByRole('link', { name: 'web' }).first().click();
  await tab(page, 'Variables').click();
  await sees(details(page).getByRole('row'), /URL\s*from a variable/);
  await button(page, 'Change URL').click();
  await sees(page.getByRole('dialog'), /The current value is hidden.*Fill in the form/s);
  await page.getByRole('dialog').locator('textarea:invalid').waitFor();
  await confirm(page, 'Cancel');

  await approveACommit(page);
  await kubectl('delete namespace team --wait=false');
}

/** @param {Page} page */
export async function aBuildFromGitIsWatched(page) {
  const Dockerfile = 'FROM box:1\nRUN echo compiling the greeter; sleep 4\nEXPOSE 8080\nCMD trap exit TERM; busybox httpd -f -p 8080 -h /bin & wait\n';
  const forge = await repository('greeter', { Dockerfile });
  await fillDeploy(page, 'Git', { Repository: `${forge}/greeter.git` });
  await audit(page, 'the form of a repository');
  await confirm(page, 'Deploy');
  await sees(details(page), /Building.*compiling the greeter/s);
  await audit(page, 'a build');
  await sees(details(page), /Deployment 1\s*Succeeded/);
  assert.ok((await get('stack greeter')).spec.version.commit);

  // The manager's complaint shows that it has got the key.
  await button(details(page), 'Repository').click();
  await fillDialog(page, { Repository: `${forge.replace('http://', 'ssh://git@')}/greeter.git`, 'Deploy key': 'ssh-ed25519 public' });
  await audit(page, 'a deploy key');
  await button(page, 'Save and build').click();
  await sees(page.getByRole('alert'), 'the SSH key is not a private key');
  await kubectl('delete stack greeter --wait=false');
}
