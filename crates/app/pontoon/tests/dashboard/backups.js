// Backups to an S3 server that checks signatures.

import assert from 'node:assert/strict';

import { audit, button, confirm, PHONE, sees, signedIn, visit } from './browser.js';
import { apply, get, inside, kubectl, pontoon, until, variable } from './cluster.js';
import { deployment, namespace, object, ready, shell } from './shop.js';

/** A backup waits in this hook for as long as the file `slow` exists. */
const HOOK = 'while [ -e /one/slow ]; do touch /one/waiting; sleep 0.2; done';

/** An app with two volumes. @param {string} node */
function app(node) {
  const name = `files-${node}`;
  const spec = { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '10Mi' } } };
  const container = {
    ...shell('echo 1 >/one/file; echo 2 >/two/file; exec sleep 1d'), resources: {},
    volumeMounts: ['one', 'two'].map((volume) => ({ name: volume, mountPath: `/${volume}` })),
  };
  const volumes = ['one', 'two'].map((volume) => ({ name: volume, persistentVolumeClaim: { claimName: `${name}-${volume}` } }));
  const workload = deployment(name, 1, container, { volumes, nodeSelector: { 'kubernetes.io/hostname': node } }, 'saved');
  Object.assign(/** @type {any} */ (workload).spec.template.metadata, { annotations: { 'pontoon.io/backup-hook': HOOK } });
  return [...['one', 'two'].map((volume) => object('PersistentVolumeClaim', `${name}-${volume}`, { spec }, 'v1', 'saved')), workload];
}

/** @param {import('playwright-core').Page} page */
async function setUp(page) {
  const dialog = page.getByRole('dialog');
  await visit(page, 'setup/backups');
  await button(page, 'Set up backups').click();
  await dialog.getByLabel('Target').fill(variable('PONTOON_BUCKET'));
  await dialog.getByLabel('Access key ID').fill(variable('PONTOON_BUCKET_KEY_ID'));
  await dialog.getByLabel('Secret access key').fill('a wrong key');
  const password = await dialog.getByLabel('Password', { exact: true }).inputValue();
  assert.equal(password.length, 35);
  await audit(page, 'the first setup of backups');

  const stored = dialog.getByLabel('I stored this password');
  await button(dialog, 'Set up').click();
  await stored.and(page.locator(':invalid:focus')).waitFor();
  await stored.check();
  await button(dialog, 'Set up').click();
  await sees(dialog, 'check the access key ID and the secret access key');
  await assert.rejects(kubectl('get secret pontoon-backup -n kube-system'), /NotFound/);

  await dialog.getByLabel('Secret access key').fill(variable('PONTOON_BUCKET_KEY'));
  await button(dialog, 'Set up').click();
  await sees(page, /Schedule\s*Every day/);
  assert.equal(atob((await get('secret pontoon-backup -n kube-system')).data.RESTIC_PASSWORD), password);
  await visit(page, 'setup');
  await dialog.waitFor({ state: 'detached' });
}

/** A stopped daemon is what other nodes see of an overloaded server. @param {import('playwright-core').Page} page */
async function backUpOnABusyServer(page) {
  const { leader } = JSON.parse(await pontoon('status', '--output', 'json'));
  const node = leader === 'b' ? 'c' : 'b';
  const run = (/** @type {string} */ line) => kubectl(`exec -n saved deploy/files-${node} -- ${line}`);
  const signal = (/** @type {string} */ name) => inside(['pkill', `-${name}`, '-f', 'pontoon daemon'], '', node);
  const snapshots = async () => JSON.parse(await pontoon('backup', 'ls', `files-${node}-two`, '-n', 'saved', '--output', 'json')).snapshots.length;
  await until('the first backup is done', snapshots);
  const before = await snapshots();

  await run('touch /one/slow');
  await visit(page, 'setup/backups');
  await button(page, 'Back up now').click();
  const finished = confirm(page, 'Back up now');
  finished.catch(() => undefined);
  await until('the backup is in its hook', async () => await run('ls /one/waiting'));
  await signal('STOP');
  try {
    await sees(page.getByRole('dialog'), /files-.*retrying/);
  } finally {
    await signal('CONT');
  }
  await until('the hook may end', async () => await run('rm /one/slow') === '');
  await finished;
  assert.equal(await snapshots(), before + 1);
}

export async function backupsGoToABucketFromABusyServer() {
  await apply(namespace('saved'), ...app('b'), ...app('c'));
  const page = await signedIn([], { viewport: PHONE });
  await Promise.all(['files-b', 'files-c'].map((name) => ready(name, 1, 'saved')));
  await setUp(page);
  await backUpOnABusyServer(page);
  await kubectl('delete namespace saved --wait=false');
}
