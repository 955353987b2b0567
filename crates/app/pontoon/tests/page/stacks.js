// Journeys from an image, a template and a repository to a stack, and the edits of a Compose file.

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { buffer } from 'node:stream/consumers';

import { usesVariable, withImage, withoutVariable, withVariable } from '../../../../api/page/assets/stack/compose-text.js';
import { audit, button, confirm, details, rows, sees, tab, visit } from './browser.js';
import { apply, get, kubectl, serve, SHARED, until } from './cluster.js';

/** @import { Page } from 'playwright-core' */

export async function formsChangeOneLineOfAFile() {
  const file = (/** @type {string[]} */ ...lines) => `services:\n  db:\n    image: a # old\n  web:\n${lines.map((line) => `    ${line}\n`).join('')}volumes:\n  web:\n`;
  /** The lines of `web` before and after it gets the variable A. @type {[string[], string[] | undefined][]} */
  const cases = [
    [['image: b'], ['image: b', 'environment:', '  A: ${A}']],
    [['environment:', '  B: 1', 'image: b'], ['environment:', '  B: 1', '  A: ${A}', 'image: b']],
    [['environment:', '  A: |', '    long', '  B: 1'], ['environment:', '  A: ${A}', '  B: 1']],
    [['environment:', '- A=1', '- AB=2', 'image: b'], ['environment:', '- A=${A}', '- AB=2', 'image: b']],
    [['environment: {B: 1}'], undefined],
    [['environment: &shared', '  B: 1'], undefined],
    [['<<: *common'], undefined],
  ];
  for (const [before, after] of cases) assert.equal(withVariable(file(...before), 'web', 'A'), after && file(...after));
  for (const [before, after = []] of cases.slice(0, 2)) assert.equal(withoutVariable(file(...after), 'A'), file(...before));
  assert.equal(withImage(file('image: b'), 'web', 'c:1'), file('image: c:1'));
  assert.equal(withImage(file('image: b'), 'web', '1: $x'), file('image: "1: $$x"'));
  assert.equal(withImage(file('build: .', 'image: b'), 'web', 'c'), undefined);
  assert.deepEqual(['x: ${A:-1}', 'x: $A', '  - A', 'x: $$A', 'x: ${AB}', 'A: 1'].map((text) => usesVariable(text, 'A')), [true, true, true, false, false, false]);
}

/** @param {Page} page @param {string} source @param {Record<string, string>} texts */
async function fillDeploy(page, source, texts) {
  await visit(page, '');
  await button(page, 'Deploy').click();
  await button(page, source).click();
  for (const [label, text] of Object.entries(texts)) await page.getByRole('dialog').getByLabel(label, { exact: true }).fill(text);
}

/** @param {Page} page */
export async function anImageBecomesAStack(page) {
  await fillDeploy(page, 'Image', { Image: 'pontoon.local/hello', 'Name of the stack': 'site', 'Host name': 'site.example.com', Port: '8080', Variables: 'MODE=live' });
  await audit(page, 'the form of an image');
  await confirm(page, 'Deploy');
  await details(page).getByRole('link', { name: 'https://site.example.com' }).waitFor();

  // The forms of its app change the stack.
  await details(page).getByRole('link', { name: 'web' }).first().click();
  await tab(page, 'Variables').click();
  await button(page, 'Add a variable').click();
  await page.getByLabel('Name', { exact: true }).fill('COLOUR');
  await page.getByLabel('Value').fill('blue');
  await sees(page.getByRole('dialog').locator('.added'), 'COLOUR: ${COLOUR}');
  await confirm(page, 'Save and deploy');
  await until('the app has both', async () => /MODE=live/.test(await kubectl('set env deployments -l com.docker.stack.namespace=site --list'))
    && /COLOUR=blue/.test(await kubectl('set env deployments -l com.docker.stack.namespace=site --list')));

  await tab(page, 'Overview').click();
  await details(page).getByRole('link', { name: 'site', exact: true }).click();
  await tab(page, 'File').click();
  await sees(details(page).locator('.source'), 'COLOUR');
  await button(page, 'Edit').click();
  const field = page.getByRole('textbox', { name: 'compose.yaml' });
  const text = await field.inputValue();
  await field.fill(`${text}    replicas: 2\n`);
  await button(page, 'Check and save').click();
  await sees(details(page).getByRole('alert'), 'replicas');
  await field.fill(`${text}    deploy: {replicas: 2}\n`);
  await button(page, 'Check and save').click();
  await sees(page.getByRole('dialog').locator('.added'), 'replicas: 2');
  await confirm(page, 'Save and deploy');
  await sees(details(page), '2/2 running');

  await button(details(page), 'Delete').click();
  await confirm(page, 'Delete');
  await rows(page).filter({ hasText: 'site' }).waitFor({ state: 'detached' });
}

/** @param {Page} page */
export async function aTemplateGetsItsPassword(page) {
  await fillDeploy(page, 'Template', { 'Name of the stack': 'cache' });
  await page.getByRole('radio', { name: /^Redis/ }).check();
  await sees(page.getByRole('dialog'), 'pontoon deploy --template redis --name cache');
  await audit(page, 'the templates');
  await confirm(page, 'Deploy');
  await tab(page, 'Variables').click();
  await button(page, /^Show /).first().click();
  await sees(details(page).locator('td code'), /^[\da-f]{32}$/);

  await fillDeploy(page, 'Template', { 'Name of the stack': 'cache' });
  await button(page.getByRole('dialog'), 'Deploy').click();
  await sees(page.getByRole('alert'), 'The stack cache exists already');
  await kubectl('delete stack cache --wait=false');
}

/** Serves a repository with one commit, by Git's own backend. @param {Record<string, string>} files */
function repository(files) {
  const root = `${SHARED}/forge/greeter.git`;
  mkdirSync(root, { recursive: true });
  for (const [name, text] of Object.entries(files)) writeFileSync(`${root}/${name}`, text);
  const env = { PATH: process.env.PATH, GIT_CONFIG_GLOBAL: '/dev/null' };
  for (const line of ['init -q', 'add .', '-c user.name=test -c user.email=test@example.com commit -q --allow-empty -m first']) {
    execFileSync('git', line.split(' '), { cwd: root, env });
  }
  return serve(async (request, response) => {
    const [PATH_INFO, QUERY_STRING = ''] = (request.url ?? '').split('?');
    const { stdout } = spawnSync('git', ['http-backend'], {
      input: await buffer(request),
      env: {
        ...env, PATH_INFO, QUERY_STRING, GIT_PROJECT_ROOT: `${SHARED}/forge`, GIT_HTTP_EXPORT_ALL: '1', REQUEST_METHOD: request.method,
        CONTENT_TYPE: request.headers['content-type'], GIT_PROTOCOL: String(request.headers['git-protocol']),
      },
    });
    const end = stdout.indexOf('\r\n\r\n');
    response.setHeader('Content-Type', /Content-Type: (.*)/.exec(stdout.toString('latin1', 0, end))?.[1] ?? '').end(stdout.subarray(end + 4));
  });
}

/** @param {Page} page */
export async function aBuildFromGitIsWatched(page) {
  const Dockerfile = 'FROM box:1\nRUN echo compiling the greeter; sleep 4\nEXPOSE 8080\nCMD trap exit TERM; busybox httpd -f -p 8080 -h /bin & wait\n';
  await fillDeploy(page, 'Git', { Repository: `${await repository({ Dockerfile })}/greeter.git`, Branch: 'no-such' });
  await audit(page, 'the form of a repository');
  await confirm(page, 'Deploy');
  await sees(details(page).getByRole('region', { name: 'Cause' }), 'no-such');
  await button(details(page), 'Repository').click();
  await page.getByLabel('Branch').fill('');
  await confirm(page, 'Save and build');
  await sees(details(page), /Building.*compiling the greeter/s);
  await audit(page, 'a build');
  await sees(details(page), /Deployment 1\s*Succeeded/);
  assert.ok((await get('stack greeter')).spec.version.commit);
  await kubectl('delete stack greeter --wait=false');
}

/** @param {Page} page */
export async function aManifestIsPasted(page) {
  await apply({ apiVersion: 'v1', kind: 'Namespace', metadata: { name: 'pasted' } });
  await visit(page, '?ns=pasted');
  await button(page, 'Deploy').click();
  await page.getByRole('textbox', { name: 'Compose file or manifest' }).fill('apiVersion: v1\nkind: ConfigMap\nmetadata: {name: pasted}\ndata: {a: b}\n');
  await button(page, 'Check').click();
  await sees(page.getByRole('dialog').locator('.names'), /pasted\/pasted\s*ConfigMap\s*new/);
  await confirm(page, 'Deploy 1 object');
  assert.deepEqual((await get('configmap pasted -n pasted')).data, { a: 'b' });
  await kubectl('delete namespace pasted --wait=false');
}
