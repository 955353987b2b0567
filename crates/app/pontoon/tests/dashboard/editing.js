// Editing Kubernetes objects while others change them, and while the manager fails.

import assert from 'node:assert/strict';

import { audit, button, confirm, details, PHONE, plan, sees, tab, visit, WIDE } from './browser.js';
import { apply, get, kubectl, powerOff, powerOn, until } from './cluster.js';
import { deployment, namespace, object, shell, shop } from './shop.js';

/** @import { Page } from 'playwright-core' */

const AWKWARD = '-----BEGIN KEY-----\n  "a" \'b\' $HOME $$ $(METRICS) \\n # grüße 🔑\n\n';
const UNKNOWN_OUTCOME = 'may or may not have been saved';

/** @param {Page} page */
const dialog = (page) => page.getByRole('dialog');
/** @param {Page} page */
const yamlField = (page) => page.getByRole('textbox', { name: 'YAML' });
/** @param {Page} page @param {string | RegExp} from @param {string} to */
const replace = async (page, from, to) => yamlField(page).fill((await yamlField(page).inputValue()).replace(from, to));

/** @param {string} what @returns {Promise<Record<string, string>>} */
async function variablesOf(what) {
  /** @type {{name: string, value: string}[]} */
  const env = (await get(what)).spec.template.spec.containers[0].env;
  return Object.fromEntries(env.map(({ name, value }) => [name, value]));
}

/** The next write reaches the manager, but its response never arrives. @param {Page} page @param {() => Promise<void>} [meanwhile] */
async function loseNextResponse(page, meanwhile) {
  await page.exposeFunction('meanwhile', async () => meanwhile?.());
  await page.evaluate(() => {
    const real = fetch;
    window.fetch = async (path, init) => {
      const response = await real(path, init);
      if (init?.method !== 'PATCH') return response;
      window.fetch = real;
      await /** @type {any} */ (window).meanwhile();
      throw new TypeError('Failed to fetch');
    };
  });
}

/** @param {Page} page */
export async function anEditIsMergedByField(page) {
  const app = 'deployment api -n merging';
  await apply(namespace('merging'), deployment('api', 0, { env: [{ name: 'METRICS', value: 'false' }] }, {}, 'merging'),
    object('Service', 'api', { spec: { ports: [{ port: 80 }] } }, 'v1', 'merging'));
  await visit(page, 'apps?open=Deployment/merging/api&tab=yaml');
  await button(page, 'Edit').click();
  await replace(page, 'value: "false"', 'valu: "true"');
  await button(page, 'Check and save').click();
  await sees(details(page).getByRole('alert'), 'valu');
  await replace(page, /( +)valu: "true"/, '$1value: "true"');
  await replace(page, /( +)- name: METRICS/, '$1- {name: MINE, value: new}\n$&');
  await tab(page, 'Events').click();
  await tab(page, 'YAML').click();
  await button(page, 'Check and save').click();
  await sees(dialog(page), 'env[name="METRICS"].value');
  await page.setViewportSize(PHONE);
  await audit(page, 'the review');
  await page.setViewportSize(WIDE);
  await kubectl('set env deployment/api -n merging ALLOW_SIGNUP=false');
  await loseNextResponse(page);
  await button(dialog(page), 'Save').click();
  await sees(dialog(page).getByRole('alert'), UNKNOWN_OUTCOME);
  await confirm(page, 'Save');
  assert.deepEqual(await variablesOf(app), { MINE: 'new', METRICS: 'true', ALLOW_SIGNUP: 'false' });

  await sees(details(page).locator('.source'), 'MINE');
  await button(page, 'Edit').click();
  await replace(page, 'value: new', 'value: newer');
  await button(page, 'Check and save').click();
  await sees(dialog(page).locator('.added'), 'newer');
  await kubectl('set env deployment/api -n merging MINE=theirs');
  // The second click must not answer the question that the first one raises.
  await button(dialog(page), 'Save').dblclick();
  await sees(dialog(page), 'Someone else changed this too');
  await sees(dialog(page).locator('.removed'), 'theirs');
  assert.equal((await variablesOf(app)).MINE, 'theirs');
  const { generation } = (await get(app)).metadata;
  await button(dialog(page), 'Save').dblclick();
  await dialog(page).waitFor({ state: 'detached' });
  assert.equal((await variablesOf(app)).MINE, 'newer');
  assert.equal((await get(app)).metadata.generation, generation + 1);

  await button(details(page), 'Scale').waitFor();
  assert.equal(await button(details(page), 'Restart').count(), 0, 'nothing runs');
  await button(details(page), 'Delete').click();
  await sees(dialog(page), 'with its Service');
  await confirm(page, 'Delete');
  await kubectl('wait --for delete deployment/api service/api -n merging');

  await shop();
  const service = await until('the blog has its service', async () => (await get('deployment -l com.docker.stack.namespace=blog')).items[0]);
  await visit(page, `apps?open=Deployment/default/${service.metadata.name}&tab=yaml`);
  await button(page, 'Edit').click();
  await sees(details(page), 'The next deploy of blog undoes this edit');
  await button(details(page), 'Restart').click();
  await sees(dialog(page), 'pontoon restart web --stack blog');
  await sees(plan(dialog(page)), 'blog_web');
  await confirm(page, 'Cancel');
  await button(details(page), 'Image').click();
  await dialog(page).getByLabel('Image', { exact: true }).fill('box:1');
  await sees(dialog(page).locator('.diff .added'), 'box:1');
  await confirm(page, 'Cancel');
  await details(page).getByRole('link', { name: 'the stack’s file' }).click();
  await sees(details(page).locator('.source'), '${TITLE}');
}

/** @param {Page} page */
export async function formsSaveTextByteForByte(page) {
  const container = { ...shell('sleep 100000'), resources: {}, env: [{ name: 'METRICS', value: 'on' }], envFrom: [{ secretRef: { name: 'keys' } }] };
  const stringData = { MIXED: 'a\r\nb\nc\r\n', REMOVED: 'old', CHANGED: 'old' };
  await apply(namespace('bytes'), object('Secret', 'keys', { stringData }, 'v1', 'bytes'), deployment('app', 1, container, {}, 'bytes'));
  const key = (/** @type {string} */ name) => details(page).getByRole('group', { name, exact: true });
  await visit(page, 'apps/configs?open=Secret/bytes/keys');
  await button(key('MIXED'), 'Edit').click();
  await key('MIXED').getByRole('textbox').fill('a\nB\nc\n');
  await button(key('MIXED'), 'Save').click();
  await confirm(page, 'Save');

  await button(key('REMOVED'), 'Edit').click();
  await key('REMOVED').getByRole('textbox').fill(AWKWARD);
  await button(key('CHANGED'), 'Remove').click();
  await kubectl('patch secret keys -n bytes -p {"data":{"REMOVED":null,"CHANGED":"bmV3"}}');
  await button(dialog(page), 'Remove').click();
  await sees(dialog(page), 'Someone else changed this too');
  await confirm(page, 'Cancel');
  await sees(key('REMOVED'), 'Someone else removed this key');
  await button(key('REMOVED'), 'Save').click();
  await confirm(page, 'Save');

  await visit(page, 'apps?open=Deployment/bytes/app&tab=variables');
  await button(page, 'Add a variable').click();
  await dialog(page).getByLabel('Name', { exact: true }).fill('TYPED');
  await dialog(page).getByLabel('Value', { exact: true }).fill(AWKWARD);
  await confirm(page, 'Save');
  await button(page, 'Change TYPED').click();
  assert.equal(await dialog(page).getByLabel('Value', { exact: true }).inputValue(), AWKWARD);
  await confirm(page, 'Cancel');

  const script = 'test -n "$TYPED" && printf "%s|" "$TYPED" "$REMOVED" "$MIXED" "$CHANGED"';
  const seen = await until('the new pod runs', () => kubectl('exec -i deployment/app -n bytes -- sh', script));
  assert.equal(seen, `${AWKWARD}|${AWKWARD}|a\r\nB\nc\r\n|new|`);

  await tab(page, 'YAML').click();
  await button(page, 'Edit').click();
  await yamlField(page).fill('half typed');
  await kubectl('delete deployment app -n bytes');
  await sees(details(page), 'This was deleted before you saved');
  await visit(page, 'nodes');
  await details(page).waitFor({ state: 'detached' });
  await visit(page, 'apps?open=Deployment/bytes/app');
  assert.equal(await page.getByRole('textbox', { name: 'Unsaved text' }).inputValue(), 'half typed');
  await button(details(page), 'Discard').click();
  await sees(details(page), 'It was deleted or never existed');
}

/** @param {Page} page */
export async function aSaveSurvivesARestartOfTheManager(page) {
  await apply(namespace('restart'), deployment('api', 0, { env: [{ name: 'COLOUR', value: 'blue' }] }, {}, 'restart'));
  await visit(page, 'apps?open=Deployment/restart/api&tab=yaml');
  await button(page, 'Edit').click();
  await replace(page, 'value: blue', 'value: green');
  await button(page, 'Check and save').click();
  await sees(dialog(page).locator('.added'), 'green');
  await loseNextResponse(page, () => powerOff('a'));
  await button(dialog(page), 'Save').click();
  await sees(dialog(page).getByRole('alert'), UNKNOWN_OUTCOME);
  await confirm(page, 'Cancel');
  await sees(page.locator('.banner'), 'Disconnected');
  assert.match(await yamlField(page).inputValue(), /value: green/);

  await powerOn();
  await replace(page, 'value: green', 'value: red');
  await button(page, 'Check and save').click();
  await sees(dialog(page).locator('.removed'), 'green');
  await confirm(page, 'Save');
  assert.deepEqual(await variablesOf('deployment api -n restart'), { COLOUR: 'red' });
}
