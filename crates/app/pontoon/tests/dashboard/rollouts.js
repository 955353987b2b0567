// What the dashboard says and does after a failed deployment, a rollback and a stop.

import assert from 'node:assert/strict';

import { audit, button, details, plan, sees, visit } from './browser.js';
import { apply, get, kubectl, until } from './cluster.js';
import { dialog, fill, phone, press, reach, showTab, submit } from './keyboard.js';

/** @import { Page } from 'playwright-core' */

const ERROR = 'ImportError: no module named ink';
const WORKING = 'trap exit TERM; sleep 1000 & wait';
const BROKEN = `echo Traceback; echo "  File press.py"; echo ${ERROR}; exit 1`;

/** @param {string} script */
const fileWith = (script) => JSON.stringify({
  services: { web: { image: 'box:1', command: ['sh', '-c', script], environment: ['MOTTO'], deploy: { update_config: { monitor: script === BROKEN ? '1m' : '1ms' } } } },
});

/** @param {string} script @param {Record<string, string>} [variables] */
const deploy = (script, variables) => kubectl(`patch stack press --type merge -p ${
  JSON.stringify({ spec: { version: { files: { 'compose.yaml': fileWith(script) }, variables } } }).replaceAll(' ', '\\u0020')}`);

/** @param {number} number */
const ended = (number, phase = 'Succeeded') => until(`deployment ${number} is ${phase}`, async () => {
  const stack = await get('stack press');
  return stack.status.latest === number && stack.status.phase === phase && stack;
});

/** @param {Page} page */
async function theFailureShowsTheAppsError(page) {
  await visit(page, '?ns=default');
  const problem = page.locator('.problems').getByRole('link', { name: /press/ });
  await sees(problem.locator('.cause'), new RegExp(`^${ERROR}`));
  assert.doesNotMatch(await problem.innerText(), /pontoon /);
  await problem.click();
  await sees(details(page).getByRole('log', { name: 'Output before the failure' }), /File press\.py/);
  await audit(page, 'a failed deployment');
  await press(details(page).getByRole('link', { name: 'Open in Deployments' }));
  await sees(details(page).getByRole('row'), /#2.*rolled back/s);
  await showTab(page, 'File');
  await sees(details(page), 'This version failed to deploy');
}

/** @param {Page} page */
async function aVariableReachesTheRunningVersion(page) {
  await showTab(page, 'Variables');
  await sees(details(page), 'MOTTO');
  await button(page, 'Change UNTRIED').waitFor({ state: 'detached' });
  await press(button(page, 'Change MOTTO'));
  await fill(page, { Value: 'rotated' });
  await sees(plan(dialog(page)), 'deployment 2 failed, and isn\'t tried again');
  await sees(dialog(page), 'discards its changes to UNTRIED');
  await submit(page, 'Save and deploy');
  const { version } = (await ended(3)).spec;
  assert.deepEqual([version.files['compose.yaml'], version.variables], [fileWith(WORKING), { MOTTO: 'rotated' }]);
}

/** @param {Page} page */
async function aRollbackSaysWhatItKeeps(page) {
  await press(button(details(page), 'Stop'));
  await submit(page, 'Stop');
  await ended(4);
  await deploy(`true; ${WORKING}`);
  await ended(5);
  await showTab(page, 'Deployments');
  await sees(details(page).getByRole('row'), /#5.*current/s);
  assert.equal(await button(page, 'Roll back to 4').count(), 0);

  await press(button(page, 'Roll back to 1'));
  await sees(plan(dialog(page)), /keep\s+variable MOTTO\s+not rolled back/);
  await reach(dialog(page).getByRole('checkbox'));
  await page.keyboard.press('Space');
  await sees(plan(dialog(page)), /change\s+variable MOTTO/);
  await sees(dialog(page), '--to 1 --exact');
  await submit(page, 'Roll back');
  assert.equal((await ended(6)).spec.version.variables.MOTTO, 'first');
}

export async function aFailedDeploymentIsExplainedAndLeftBehind() {
  const version = { files: { 'compose.yaml': fileWith(WORKING) }, variables: { MOTTO: 'first' } };
  await apply({ apiVersion: 'pontoon.io/v1', kind: 'Stack', metadata: { name: 'press' }, spec: { version } });
  const page = await phone();
  await ended(1);
  await deploy(BROKEN, { UNTRIED: '1' });
  await ended(2, 'RolledBack');

  await theFailureShowsTheAppsError(page);
  await aVariableReachesTheRunningVersion(page);
  await aRollbackSaysWhatItKeeps(page);
  await kubectl('delete stack press --wait=false');
}
