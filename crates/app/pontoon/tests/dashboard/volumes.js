// Snapshots, restores, and deleting and undeleting volumes.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';

import { audit, button, confirm, details, PHONE, rows, sees, signedIn, statusOf, visit } from './browser.js';
import { apply, kubectl, pontoon, SHARED, until } from './cluster.js';
import { dialog, fill, press, submit } from './keyboard.js';

/** @import { Page } from 'playwright-core' */

const NAMESPACE = 'attic';
const PANEL = `apps/volumes?open=PersistentVolumeClaim/${NAMESPACE}/uploads`;

const CLAIM = {
  apiVersion: 'v1', kind: 'PersistentVolumeClaim', metadata: { namespace: NAMESPACE, name: 'uploads' },
  spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '16Mi' } } },
};
const APP = {
  apiVersion: 'apps/v1', kind: 'Deployment', metadata: { namespace: NAMESPACE, name: 'gallery' },
  spec: {
    selector: { matchLabels: { app: 'gallery' } },
    template: {
      metadata: { labels: { app: 'gallery' } },
      spec: {
        terminationGracePeriodSeconds: 0,
        containers: [{ name: 'main', image: 'box:1', command: ['sleep', '3600'], volumeMounts: [{ name: 'data', mountPath: '/data' }] }],
        volumes: [{ name: 'data', persistentVolumeClaim: { claimName: 'uploads' } }],
      },
    },
  },
};

/** @param {string} script */
const inApp = (script) => kubectl(`-n ${NAMESPACE} exec -i deploy/gallery -- sh`, script);

/** @param {string} name @param {string} namespace */
const listed = async (name, namespace) =>
  JSON.parse(await pontoon('volume', 'ls', '-n', namespace, '-o', 'json')).volumes.find((/** @type {{name: string}} */ volume) => volume.name === name);

/** @param {Page} page */
async function snapshotRestoreAndUndo(page) {
  await visit(page, PANEL);
  await press(button(page, 'Take a snapshot'));
  await submit(page, 'Take a snapshot');
  await sees(details(page), 'Manual');
  await inApp('echo second >/data/a');

  await press(details(page).locator('tr', { hasText: 'Manual' }).getByRole('button', { name: /^Restore/ }));
  await sees(dialog(page), 'This replaces the data of uploads with the snapshot');
  await audit(page, 'the preview of a restore');
  await press(button(dialog(page), 'Restore'));
  await sees(dialog(page), 'Restored uploads');
  assert.equal(await inApp('cat /data/a'), 'first');

  await press(button(dialog(page), 'Undo'));
  await sees(dialog(page), 'This replaces the data of uploads');
  await press(button(dialog(page), 'Undo'));
  await submit(page, 'Done');
  assert.equal(await inApp('cat /data/a'), 'second');
  await sees(details(page), 'Replaced data');

  await press(button(page, 'Schedule'));
  await fill(page, { Interval: 'Every day', 'Snapshots to keep': '7' });
  await submit(page, 'Save');
  await sees(details(page), 'Schedule: every=1d,keep=7');
  await audit(page, 'a volume with snapshots');
}

/** @param {Page} page */
async function deleteAndUndelete(page) {
  await press(button(details(page), 'Delete'));
  await sees(dialog(page).getByRole('alert'), 'uploads is in use by gallery');
  assert.ok(await button(dialog(page), 'Delete').isDisabled());
  await submit(page, 'Cancel');

  await kubectl(`-n ${NAMESPACE} scale deploy/gallery --replicas 0`);
  await until('the pod is gone', async () => !await kubectl(`-n ${NAMESPACE} get pods -o name`));
  await press(button(details(page), 'Delete'));
  await sees(dialog(page), /You can undelete it for 7 days.*gallery mounts uploads/is);
  await dialog(page).getByLabel('Delete it anyway').check();
  await submit(page, 'Delete');

  await kubectl(`-n ${NAMESPACE} scale deploy/gallery --replicas 1`);
  await press(page.getByRole('link', { name: 'Deleted volumes' }));
  await button(page, 'Undelete uploads').waitFor();
  await audit(page, 'the deleted volumes');
  await visit(page, `apps?open=Deployment/${NAMESPACE}/gallery`);
  await press(button(details(page), 'Undelete uploads'));
  await sees(dialog(page), 'This creates the volume uploads');
  await submit(page, 'Undelete');
  assert.equal(await until('the app runs again', () => inApp('cat /data/a')), 'second');
  assert.equal((await listed('uploads', NAMESPACE)).schedule, 'every=1d,keep=7');
}

export async function aTeamRestoresAndUndeletesItsVolume() {
  await apply({ apiVersion: 'v1', kind: 'Namespace', metadata: { name: NAMESPACE } }, CLAIM, APP);
  await kubectl(`-n ${NAMESPACE} create rolebinding ida --clusterrole edit --user ida`);
  const page = await signedIn(['--user', 'ida'], { viewport: PHONE });
  await until('the app runs', () => inApp('echo first >/data/a; cat /data/a'));

  await snapshotRestoreAndUndo(page);
  await deleteAndUndelete(page);
  const post = (/** @type {string} */ path) => statusOf(page, `/pontoon/v1/volumes/${path}`, { method: 'POST' });
  assert.equal(await post('deleted/undelete?namespace=default&name=uploads'), 403);
  assert.equal(await post(`${NAMESPACE}/uploads/remove?force=true&volume=an-earlier-one`), 409);
  await kubectl(`delete namespace ${NAMESPACE} --wait=false`);
}

const CELLAR = `services:
  web:
    image: box:1
    command: [sh, -c, 'echo row >/one/a; echo row >/two/a; sleep 3600']
    volumes: ["one:/one", "two:/two"]
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 1ms}}
volumes: {one: {}, two: {}}
`;

/** @param {Page} page */
export async function namedVolumesAreDeletedTogether(page) {
  mkdirSync(`${SHARED}/cellar`, { recursive: true });
  writeFileSync(`${SHARED}/cellar/compose.yaml`, CELLAR);
  await pontoon('deploy', `${SHARED}/cellar`);
  await until('the volumes have claims', async () => await listed('cellar_one', 'default') && listed('cellar_two', 'default'));
  await pontoon('stack', 'rm', 'cellar');
  await until('no replica is left', async () => (await listed('cellar_two', 'default')).users.join() === 'removed stack cellar');

  await visit(page, 'apps/volumes?q=cellar_');
  await until('both are listed', async () => await rows(page).count() === 2);
  for (const row of await rows(page).all()) await row.getByRole('checkbox').check();
  await button(page, 'Delete').click();
  await sees(dialog(page), /deletes the volume cellar_one.*deletes the volume cellar_two/s);
  await confirm(page, 'Delete');
  assert.equal(await listed('cellar_one', 'default'), undefined);

  await page.getByRole('link', { name: 'Deleted volumes' }).click();
  await button(page, 'Undelete cellar_two').click();
  await dialog(page).getByLabel('Name', { exact: true }).selectOption('Use a new name');
  await sees(dialog(page), 'This creates the volume cellar_two-old');
  await confirm(page, 'Undelete');
  await button(page, 'Undelete cellar_two').waitFor({ state: 'detached' });
  await until('it has a claim', () => listed('cellar_two-old', 'default'));
  await pontoon('volume', 'rm', 'cellar_two-old');
}
