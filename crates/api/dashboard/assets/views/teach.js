// What empty lists say: the first step, as a command to copy.

import { request } from '../api/http.js';
import { inNamespace, may, ownNamespace, pathOf, stackRef } from '../api/kube.js';
import { asError } from '../core/frame.js';
import { html } from '../core/html.js';
import { go, linkOpen } from '../core/route.js';
import { isWritable } from '../parts/dialog.js';
import { command, empty, tell } from '../parts/pieces.js';
import { openDeploy } from './overlays.js';

const LESSONS = {
  hosts: ['No hosts yet', 'Every node serves your domains over HTTPS. To deploy an app with a domain, run:',
    'pontoon deploy --image nginx --name blog --port 80 --host blog.example.com'],
  services: ['No services yet', 'A service gives the pods of an app one name and address:',
    'kubectl expose deployment hello --port 80 --target-port 8080'],
  volumes: ['No volumes yet', 'Named Docker and Compose volumes appear here, along with PersistentVolumeClaims. To create one, add it to your Compose file, or run:',
    'docker volume create data'],
  networks: ['No networks yet', 'All pods share one network. Swarm services and Compose files can have their own:',
    'docker network create --driver overlay backend'],
  configs: ['No configs yet', 'ConfigMaps and Secrets hold the settings and files of apps:',
    'kubectl create configmap settings --from-literal color=blue'],
};

/** @param {'apps' | 'stacks' | 'pods' | keyof typeof LESSONS} list */
export function teach(list) {
  const namespace = ownNamespace();
  if (list === 'stacks') {
    const button = html`<button class="primary" ?disabled=${!isWritable()} @click=${openDeploy}>Deploy a stack</button>`;
    return empty('No stacks yet',
      'A stack is a deployed app, with its Compose file, environment variables, domains and deployments.',
      command(`pontoon deploy --template postgres${inNamespace(namespace)}`), may('create', stackRef({ namespace })) ? button : '');
  }
  if (list !== 'apps' && list !== 'pods') {
    const [title, text, line] = LESSONS[list];
    return empty(title, text, command(line + (list === 'networks' ? '' : inNamespace(namespace))));
  }
  const line = `pontoon deploy --image pontoon.local/hello --replicas 6 --port 8080${inNamespace(namespace)}`;
  const mayRun = may('create', { kind: 'Deployment', namespace, name: '' });
  const buttons = html`<div class="buttons">
    ${mayRun ? html`<button class="primary" ?disabled=${!isWritable()} @click=${() => runHello(namespace)}>Run hello</button>` : ''}
    <button ?disabled=${!isWritable()} @click=${openDeploy}>Deploy your own</button></div>`;
  return empty('Nothing runs here yet', 'Start six replicas of a small web server. Its image is built in, so it needs no registry.',
    command(line), mayRun || may('create', stackRef({ namespace })) ? buttons : '');
}

/** Creates a Deployment and a Service, which needs no access to stacks. @param {string} namespace */
async function runHello(namespace) {
  const labels = { app: 'hello' };
  const metadata = { name: 'hello', labels };
  const fields = { POD_NAME: 'metadata.name', POD_IP: 'status.podIP', NODE_NAME: 'spec.nodeName' };
  const container = {
    name: 'hello',
    image: 'pontoon.local/hello',
    env: Object.entries(fields).map(([name, fieldPath]) => ({ name, valueFrom: { fieldRef: { fieldPath } } })),
    ports: [{ containerPort: 8080 }],
    readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 },
  };
  const template = { metadata: { labels }, spec: { containers: [container] } };
  const objects = [
    { apiVersion: 'apps/v1', kind: 'Deployment', metadata, spec: { replicas: 6, selector: { matchLabels: labels }, template } },
    { apiVersion: 'v1', kind: 'Service', metadata, spec: { selector: labels, ports: [{ port: 80, targetPort: 8080 }] } },
  ];
  try {
    for (const json of objects) {
      await request(`${pathOf({ kind: json.kind, namespace, name: '' })}?fieldManager=pontoon-ui`, { method: 'POST', json });
    }
    go(linkOpen({ kind: 'Deployment', namespace, name: 'hello' }));
    tell('Starting hello. Delete one of its pods, and watch another take its place.');
  } catch (error) {
    tell(asError(error).message);
  }
}
