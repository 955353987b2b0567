// Journeys through logs and the terminal, and the questions that come before typed text is lost.

import assert from 'node:assert/strict';

import { audit, button, details, intercept, PHONE, questions, sees, signedIn, tab, visit } from './browser.js';
import { apply, get, kubectl, pontoon, until } from './cluster.js';
import { deployment, namespace, object, shell } from './shop.js';

/** @import { Page } from 'playwright-core' */

const LINES = ['failed (code 42)', '$ 5.00', 'order=10', 'order=100'];
const TALK = `echo the first line; ${LINES.map((line) => `echo '${line}'`).join('; ')}; exec sleep 1d`;

async function deploy() {
  const web = { image: 'box:1', command: ['sh', '-c', TALK.replaceAll('$', () => '$$')], stop_grace_period: '0s', deploy: { replicas: 2 } };
  const version = { files: { 'compose.yaml': JSON.stringify({ services: { web } }) } };
  const containers = [{ name: 'main', ...shell('echo all is well; exec sleep 1d') }, { name: 'helper', ...shell('echo the helper gives up; exit 1') }];
  await apply(namespace('talk'), object('Stack', 'chat', { spec: { version } }, 'pontoon.io/v1', 'talk'), deployment('pair', 1, {}, { containers }, 'talk'));
  return until('the service runs', async () => {
    const { items } = await get('deployments -n talk');
    return items.find((/** @type {any} */ its) => its.status.readyReplicas === 2)?.metadata.name;
  });
}

/** @type {Promise<string> | undefined} */
let deployed;
/** The name of the Deployment of the service `chat_web`. */
const service = () => (deployed ??= deploy());

/** Gives this answer, and returns what the browser has asked. @param {boolean} answer @param {() => Promise<unknown>} act */
async function asked(answer, act) {
  Object.assign(questions, { answer, asked: [] });
  await act();
  return until('the browser asks', () => questions.asked[0]);
}

/** @param {Page} page */
export async function typedTextIsLostOnlyWithConsent(page) {
  const dialog = page.getByRole('dialog');
  const closes = async () => {
    await page.keyboard.press('Escape');
    await dialog.waitFor({ state: 'detached' });
  };
  await apply(namespace('talk'), object('ConfigMap', 'typed', { data: { a: '1' } }, 'v1', 'talk'));
  await page.getByRole('link', { name: 'Nodes', exact: true }).first().click();
  await button(page, 'Search').click();
  await dialog.getByRole('combobox').fill('anything');
  await closes();
  await button(page, 'Deploy').first().click();
  await button(dialog, 'Image').click();
  await closes();
  assert.deepEqual(questions.asked, []);

  await button(page, 'Deploy').first().click();
  const image = dialog.getByRole('textbox', { name: 'Image' });
  await image.fill('box:1');
  // The text of a source that is not shown counts, too. A browser handles a second Esc differently.
  await button(dialog, 'Git').click();
  for (let presses = 0; presses < 3; presses += 1) {
    assert.match(await asked(false, () => page.keyboard.press('Escape')), /Discard/);
    await page.locator('dialog[open]').waitFor();
  }
  assert.equal(await asked(false, () => page.evaluate(() => location.reload())), 'beforeunload');
  await page.goBack();
  await button(dialog, 'Image').click();
  assert.equal(await image.inputValue(), 'box:1');
  await asked(true, closes);

  await visit(page, 'apps/configs?open=ConfigMap/talk/typed');
  await button(page, 'Add a key').dblclick();
  await dialog.getByLabel('Key').fill('b');
  // The answer is held back, so that all presses find the dialog open.
  const { promise: pressed, resolve } = Promise.withResolvers();
  let writes = 0;
  await intercept(page, '**/configmaps/typed*', async (route) => {
    if (route.request().method() !== 'GET') {
      writes += 1;
      await pressed;
    }
    await route.fallback();
  });
  await page.keyboard.press('Enter');
  await page.keyboard.press('Enter');
  await button(dialog, 'Add a key').dblclick();
  resolve(undefined);
  await dialog.waitFor({ state: 'detached' });
  assert.equal(writes, 1);
}

/** @param {Page} page */
export async function aLogIsSearchedByTextAndByAnyName(page) {
  const name = await service();
  const finds = (/** @type {string[]} */ ...lines) => until(`the log has only ${lines}`, async () =>
    String([...new Set(await page.getByRole('log').locator('div > span').allInnerTexts())]) === String(lines));
  await visit(page, `apps?open=Deployment/talk/${name}&tab=logs&find=first`);
  await page.getByRole('log').locator('time').first().click();
  await until('the address has the line', () => page.url().includes('line='));
  const pod = await page.getByRole('log').locator('.chosen b').first().getAttribute('title') ?? '';
  const link = page.url().replace('find=first', '');
  for (const text of LINES.slice(0, 2)) {
    await page.getByLabel('Find in the log').fill(text);
    await finds(text);
  }
  await button(page, 'Regex').click();
  await page.getByLabel('Find in the log').fill('order=(10');
  await sees(details(page).getByRole('alert'), 'Invalid regular expression');
  await page.getByLabel('Find in the log').fill('order=(10|20)$');
  await finds('order=10');
  await button(page, 'Older logs').click();
  await sees(page.locator('#found mark'), 'order=10');
  await finds('order=10');
  await button(page, 'Regex').click();
  await sees(page.locator('#found'), 'No matching lines');
  await page.getByLabel('Text', { exact: true }).fill('$ 5');
  await button(page, 'Older logs').click();
  await finds('$ 5.00');

  await pontoon('exec', pod, '-n', 'talk', '--', 'sh', '-c', 'seq 100 >/proc/1/fd/1');
  await page.getByLabel('Find in the log').fill('99');
  await finds('99');
  await page.getByLabel('Lines per pod').selectOption('100');
  await page.setViewportSize(PHONE);
  await page.goto(link);
  await button(page, 'Find it in older logs').click();
  await sees(page.locator('#found .chosen'), 'the first line');
  await audit(page, 'a linked line in older logs');

  for (const typed of ['web', 'chat_web.1', 'talk/chat_web', name, ' chat ']) {
    await visit(page, `past/logs?${new URLSearchParams({ in: typed.includes('/') ? 'default' : 'talk', name: typed, grep: '(code' })}`);
    await finds(LINES[0]);
  }
  await visit(page, 'past/logs?in=talk&name=wbe');
  await sees(page.getByRole('alert'), 'no app, stack or pod is called "wbe"');

  await visit(page, 'apps?open=Deployment/talk/pair');
  await sees(details(page), 'the helper gives up');
  await tab(page, 'Logs').click();
  await finds('the helper gives up');
  await kubectl('delete deployment pair -n talk');
}

export async function aDeployersShellOutlivesATabAndAReplica() {
  const name = await service();
  await pontoon('user', 'add', 'dana', '--role', 'pontoon:deployer', '--namespace', 'talk');
  const page = await signedIn(['--user', 'dana']);
  const lines = page.frameLocator('#terminal').locator('.xterm-rows > div');
  const type = async (/** @type {string} */ line) => {
    await sees(lines, '#');
    await page.frameLocator('#terminal').locator('textarea').focus();
    await page.keyboard.type(`${line}\n`);
  };
  const pods = details(page).getByRole('combobox', { name: 'Pod', exact: true });
  await visit(page, `apps?ns=talk&open=Deployment/talk/${name}`);
  // These change the stack, so they need no permission for its Deployment.
  for (const label of ['Scale', 'Restart']) await button(details(page), label).waitFor();
  await tab(page, 'Terminal').click();
  await type('kept=$((6 * 7))');
  const pod = await pods.inputValue();
  await tab(page, 'Logs').click();
  await page.getByRole('log').waitFor();
  await pods.selectOption({ index: 1 });
  await pods.selectOption({ index: 2 });
  assert.deepEqual(questions.asked, []);
  assert.match(await asked(false, () => button(details(page), 'Close').click()), /End the shell/);
  await page.goBack();
  await type('echo it is $kept');
  await sees(lines, /^it\sis\s42/);

  await kubectl(`delete pod ${pod} -n talk`);
  await until('the list has its successor', async () => await pods.locator('option').count() > 2);
  await button(page, 'New shell').click();
  await until('another replica is chosen', async () => await pods.inputValue() !== pod);
  await type('echo again $((1 + 1))');
  await sees(lines, /^again\s2/);

  // A replica has the tab too, but an app outside the stack doesn't.
  questions.answer = true;
  await visit(page, `apps?ns=talk&open=Pod/talk/${await pods.inputValue()}`);
  await sees(details(page).locator('header'), 'chat_web.');
  await tab(page, 'Terminal').waitFor();
  await apply(deployment('loose', 0, {}, {}, 'talk'));
  await visit(page, 'apps?ns=talk&open=Deployment/talk/loose');
  await sees(details(page).locator('header'), 'loose');
  await tab(page, 'Logs').waitFor();
  assert.equal(await tab(page, 'Terminal').count(), 0);
  await pontoon('user', 'rm', 'dana');
  await kubectl('delete stack chat -n talk --wait=false');
}
