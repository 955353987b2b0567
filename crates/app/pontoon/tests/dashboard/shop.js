// A busy cluster with real problems.

import { apply, consul, get, kubectl, until } from './cluster.js';

const HELLO = 'pontoon.local/hello';
const ACCESS_LOG = `i=0; while :; do i=$((i+1)); case $((i%7)) in
  0) echo "WARN upstream timeout after 30s, order $i";; 3) echo "INFO POST /api/orders 201 in $((i%40+9)) ms";;
  *) echo "INFO GET /api/orders/$i 200 in $((i%9+2)) ms";; esac; [ $i -lt 150 ] || sleep 1; done`;
const CRASH = `echo "INFO payments 2.4.1 starts"; echo "INFO connecting to postgres://db:5432/payments"
  echo 'FATAL password authentication failed for user "payments"'; exit 3`;
const BLOG = {
  files: { 'compose.yaml': `services:\n  web:\n    image: ${HELLO}\n    environment:\n      TITLE: \${TITLE}\n` },
  variables: { TITLE: 'News of the shop' },
  domains: { 'blog.example.com': { service: 'web', port: 8080 } },
};

/** @param {string} kind @param {string} name @param {object} rest */
export const object = (kind, name, rest, apiVersion = 'v1', namespace = 'shop') =>
  ({ apiVersion, kind, metadata: { name, namespace }, ...rest });

/** @param {string} script */
export const shell = (script) => ({ image: 'box:1', command: ['sh', '-c', script] });

/** @param {string} name @param {number} replicas @param {object} container @param {object} [pod] */
export function deployment(name, replicas, container, pod = {}, namespace = 'shop') {
  const labels = { app: name };
  const resources = { requests: { cpu: '100m', memory: '512Mi' } };
  const spec = { terminationGracePeriodSeconds: 0, containers: [{ name, image: HELLO, resources, ...container }], ...pod };
  const template = { metadata: { labels }, spec };
  return object('Deployment', name, { spec: { replicas, selector: { matchLabels: labels }, template } }, 'apps/v1', namespace);
}

/** @param {string} name */
const service = (name) => object('Service', name, { spec: { selector: { app: name }, ports: [{ port: 80, targetPort: 8080 }] } });

/** @param {string} name */
export const namespace = (name) => ({ apiVersion: 'v1', kind: 'Namespace', metadata: { name } });

/** @param {string} name @param {number} count */
export const ready = (name, count, where = 'shop') =>
  until(`${name} has ${count} ready pods`, async () => (await get(`deployment ${name} -n ${where}`)).status.readyReplicas === count);

function objects() {
  const backend = { service: { name: 'web', port: { number: 80 } } };
  const rules = [{ host: 'shop.example.com', http: { paths: [{ path: '/', pathType: 'Prefix', backend }] } }];
  const claim = object('PersistentVolumeClaim', 'db-data', { spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '1Gi' } } } });
  Object.assign(claim.metadata, { annotations: { 'pontoon.io/copies': 'every=1h,nodes=1,keep=3' } });
  const volumes = [{ name: 'data', persistentVolumeClaim: { claimName: 'db-data' } }];
  return [
    namespace('shop'),
    deployment('web', 4, {}), service('web'),
    object('Ingress', 'web', { spec: { rules } }, 'networking.k8s.io/v1'),
    deployment('orders', 3, shell(ACCESS_LOG)),
    deployment('cart', 2, {}), service('cart'),
    deployment('payments', 1, shell(CRASH)),
    deployment('search', 1, { resources: { requests: { cpu: '500' } } }),
    claim, deployment('db', 1, { args: ['store', '/data'], volumeMounts: [{ name: 'data', mountPath: '/data' }] }, { volumes }),
    object('ConfigMap', 'web', { data: { 'web.conf': 'listen 8080;\ntimeout 30s;\n', currency: 'EUR' } }),
    object('Secret', 'db', { stringData: { password: 'correct horse' } }),
    object('Network', 'backend', { spec: {} }, 'pontoon.io/v1'),
    object('Stack', 'blog', { spec: { version: BLOG } }, 'pontoon.io/v1', 'default'),
  ];
}

async function fill() {
  await apply(...objects());
  const check = { Name: 'Heartbeat', TTL: '24h' };
  await consul('agent/service/register', JSON.stringify({ Name: 'mail', Port: 25, Tags: ['smtp'], Check: check }));
  await consul('agent/check/update/service:mail', JSON.stringify({ Status: 'critical', Output: 'The queue has 4,810 undelivered messages.' }));
  const keys = { 'config/web/timeout': '30', 'config/web/theme': 'winter', 'config/db/pool': '16', 'features/checkout': 'on' };
  for (const [key, value] of Object.entries(keys)) await consul(`kv/${key}`, value);
  const { ID: session } = JSON.parse(await consul('session/create', '{"Name": "nightly backup"}'));
  await consul(`kv/jobs/backup?acquire=${session}`, 'a');
  await ready('cart', 2);
  await kubectl('set image deployment/cart cart=pontoon.local/cart:7 -n shop');
  await Promise.all([ready('web', 4), ready('orders', 3)]);
}

/** @type {Promise<void> | undefined} */
let filled;

/** Fills the cluster, unless that has been done. */
export const shop = () => (filled ??= fill());
