// The forms that change an existing stack.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, intercept, plan, sees, tab } from './browser.js';
import { apply, get, kubectl, pontoon, until } from './cluster.js';
import { dialog, fill, find, phone, press, showTab, submit } from './keyboard.js';

/** @import { Page } from 'playwright-core' */

const AWKWARD = '-----BEGIN KEY-----\n"a" \'b\' $HOME ${LEVEL} $$ # \\n\n  é 日本 😀\n';
const WITH_CRLF = 'one\r\ntwo';

const service = (/** @type {string} */ name) => `  ${name}:
    image: box:1
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 1ms}}
    environment:
      LEVEL: info # of ${name}
      KEY: \${KEY}
`;
const FILE = `services:\n${service('web')}${service('api')}`;

/** @param {number} number */
const deployed = (number) => until(`deployment ${number} has succeeded`, async () => {
  const stack = await get('stack duo');
  return stack.status.latest === number && stack.status.phase === 'Succeeded' && stack;
});

/** Waits until a service's container has exactly this value. @param {string} name @param {string} variable @param {string} value */
const receives = (name, variable, value) => until(`${name} has its ${variable}`, async () => {
  const dump = await pontoon('exec', '--stack', 'duo', name, '--', 'sh', '-c', `printf %s "$${variable}" | busybox od -An -v -tx1`);
  assert.equal(Buffer.from(dump.replace(/\s/g, ''), 'hex').toString(), value);
  return true;
});

/** A double click, and then the same request once more, as after a lost response. @param {Page} page */
async function oneServiceChangesOnce(page) {
  await find(page, 'duo_api', 'Swarm service');
  await showTab(page, 'Variables');
  await press(button(page, 'Change LEVEL'));
  await fill(page, { Value: AWKWARD });
  await sees(dialog(page).locator('.added'), 'LEVEL: ${LEVEL} # of api');
  await sees(plan(dialog(page)), 'duo_api');
  assert.doesNotMatch(await plan(dialog(page)).innerText(), /change\s+service duo_web/);
  await audit(page, 'a variable of one service');

  await intercept(page, '**/stack-edits?*', (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await button(dialog(page), 'Save and deploy').dblclick();
  await sees(dialog(page).getByRole('alert'), 'may or may not have been saved');
  await submit(page, 'Save and deploy');
  await deployed(2);
  await receives('api', 'LEVEL', AWKWARD);
  await receives('web', 'LEVEL', 'info');
}

/** @param {Page} page */
async function anothersValueIsNotOverwrittenUnasked(page) {
  await find(page, 'duo', 'Stack');
  await tab(page, 'Variables').click();
  await button(page, 'Change KEY').click();
  await fill(page, { Value: `one\ntwo\n${AWKWARD}` });
  await sees(plan(dialog(page)), /change\s+variable KEY/);
  await kubectl('patch stack duo --type merge -p {"spec":{"version":{"variables":{"KEY":"theirs"}}}}');
  await deployed(3);

  await button(dialog(page), 'Save and deploy').click();
  await sees(dialog(page).getByRole('alert'), 'duo has changed since you reviewed this');
  assert.equal((await get('stack duo')).spec.version.variables.KEY, 'theirs');
  await confirm(page, 'Save and deploy');
  await deployed(4);
  await receives('web', 'KEY', `one\r\ntwo\r\n${AWKWARD.replaceAll('\n', '\r\n')}`);
}

/** @param {Page} page */
async function importsAndFilesAreChecked(page) {
  await button(page, 'Import').click();
  await fill(page, { 'Environment variables': 'KEY="a\\nb" # two lines\nSPARE=1' });
  await sees(dialog(page), 'SPARE has no effect on a service');
  await confirm(page, 'Import and deploy');
  await deployed(5);
  await receives('api', 'KEY', 'a\nb');

  await tab(page, 'File').click();
  await button(page, 'Edit').click();
  const field = page.getByRole('textbox', { name: 'compose.yaml' });
  const text = await field.inputValue();
  await field.fill(`${text}    replicas: 2\n`);
  await button(page, 'Check and save').click();
  await sees(details(page).getByRole('alert'), 'replicas');
  await field.fill(`${text}# reviewed\n`);
  await button(page, 'Check and save').click();
  await sees(dialog(page).locator('.added'), '# reviewed');
  await confirm(page, 'Save and deploy');
  assert.equal((await deployed(6)).spec.version.files['compose.yaml'], `${text}# reviewed\n`);
}

export async function aStackGetsExactlyTheReviewedEdit() {
  const version = { files: { 'compose.yaml': FILE }, variables: { KEY: WITH_CRLF } };
  await apply({ apiVersion: 'pontoon.io/v1', kind: 'Stack', metadata: { name: 'duo' }, spec: { version } });
  const page = await phone();
  await deployed(1);
  await oneServiceChangesOnce(page);
  await anothersValueIsNotOverwrittenUnasked(page);
  await importsAndFilesAreChecked(page);
  await kubectl('delete stack duo --wait=false');
}
