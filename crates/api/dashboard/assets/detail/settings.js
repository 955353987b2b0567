// The variables, domains and images of an app, in forms. Those of a stack's app go through the stack,
// whose next deployment would undo any other change.

import { requestJson } from '../api/http.js';
import { kubectl, may, objectOf, patch, pathOf, stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { argumentOf, deployChange } from '../api/stacks.js';
import { quote } from '../core/format.js';
import { loading } from '../core/frame.js';
import { html } from '../core/html.js';
import { actionButton } from '../parts/dialog.js';
import { domainTable, hostField } from '../parts/domains.js';
import { difference } from '../parts/editor.js';
import { field } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, nameOf, refLink } from '../parts/pieces.js';
import { variableDifference, variableFields, variableTable, variableValues } from '../parts/variables.js';
import { openStack, ownFile, replaceFile, withPlan } from '../stack/change.js';
import { withImage } from '../stack/compose-text.js';
import { stackDomains } from '../stack/domains.js';
import { setVariable, stackVariables } from '../stack/variables.js';
import { mono, note, section } from './frame.js';

/** @import { View } from '../core/html.js' */
/** @import { KubeObject } from '../api/kube.js' */
/** @import { Lists } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { OpenStack } from '../stack/change.js' */
/** @typedef {Lists['apps']} App */
/**
 * @typedef {{name: string, image: string, ports?: {containerPort: number}[], envFrom?: Record<string, any>[],
 *   env?: {name: string, value?: string, valueFrom?: Record<string, any>}[]}} Container
 */

const SITES = 'pontoon.io/ingress';
/** The keys of a stack's Secret that are parts of a command or of another variable. */
const SECRET_PART = /^PONTOON_SECRET_\d+$/;
const WITH_SITES = ['Deployment', 'StatefulSet', 'DaemonSet'];

/** @param {App} app */
export const hasVariables = (app) => [...WITH_SITES, 'CronJob'].includes(app.kind) && may('get', app);
/** @param {App} app */
export const hasDomains = (app) => WITH_SITES.includes(app.kind) && may('get', app);

/** The stack that the cluster keeps for an app. `waits` until it is known whether there is one. @param {App} app */
export function stackOfApp({ swarm, namespace }) {
  if (!swarm?.stack || !may('get', stackRef({ namespace, name: swarm.stack }))) return { waits: false };
  const { open, isMissing, error } = openStack({ namespace, name: swarm.stack }, swarm.service.slice(swarm.stack.length + 1));
  return { open, waits: !open && !isMissing && !error };
}

/** @param {KubeObject} object @returns {Container[]} */
const containersOf = ({ spec }) => (spec.jobTemplate?.spec ?? spec).template.spec.containers;

/** @param {App} app @param {object[]} containers Their names, and what changes. */
function patchContainers(app, containers) {
  const spec = { template: { spec: { containers } } };
  return patch(pathOf(app), { spec: app.kind === 'CronJob' ? { jobTemplate: { spec } } : spec }, 'strategic-merge');
}

/** @param {App} app */
const restarts = (app) => note(app.kind === 'CronJob' ? 'The change applies to the next job.' : `All ${app.swarm ? 'replicas' : 'pods'} will be replaced, just like during an update.`);

/** @param {App} app @param {Record<string, any>} from @returns {View} */
function sourceOf({ namespace }, from) {
  const [secret, config] = [from.secretKeyRef ?? from.secretRef, from.configMapKeyRef ?? from.configMapRef];
  if (!secret && !config) return html`<span class="quiet">from</span> <code>${from.fieldRef?.fieldPath ?? from.resourceFieldRef?.resource ?? 'elsewhere'}</code>`;
  const [kind, { name, key }] = [secret ? 'Secret' : 'ConfigMap', secret ?? config];
  return html`<span class="quiet">${key ?? 'All keys'} of the ${kind}</span> ${refLink({ kind, namespace, name })}`;
}

/** A command or a value, in which the node fills in parts from the Secret of a stack. @param {string} text */
export const maskedParts = (text) => text.replace(/\$\(PONTOON_SECRET_\d+\)/g, '‹from a variable›');

/** The names of the variables that a container gets from its stack's Secret, if the user may see them. @param {OpenStack} open @param {Container} container */
function hiddenNames(open, { envFrom = [], env = [] }) {
  if (!envFrom.length || !may('list', { kind: 'Secret', namespace: open.namespace, name: '' })) return [];
  const { rows } = rowsOf('itsSecrets', 'configs', { of: stackRef(open) });
  return rows.filter((row) => row.kind === 'Secret' && envFrom.some((from) => from.secretRef?.name === row.name))
    .flatMap((row) => row.keys).filter((key) => !SECRET_PART.test(key) && !env.some(({ name }) => name === key));
}

/** @param {App} app */
export function appVariables(app) {
  const [{ value: object, error, reload }, { open, waits }] = [objectOf(app), stackOfApp(app)];
  if (!object || waits) return awaited(error);
  const containers = containersOf(object);
  const mayEdit = !open && may('patch', app);
  return html`${open && stackVariables(open)}${containers.map((container) => {
    const target = { app, container, reload };
    const written = (container.env ?? []).map(({ name, value = '', valueFrom }) => {
      if (valueFrom) return { name, source: sourceOf(app, valueFrom), actions: mayEdit ? [unsetOwn(target, name)] : [] };
      // What the workload has is not the whole value, so no form may start with it.
      if (maskedParts(value) !== value) return { name, source: mono(maskedParts(value)), actions: [] };
      const throughStack = open?.mayEdit && ownFile(open.stack) && /^\w+$/.test(name) ? [setVariable(open, name, value)] : [];
      return { name, value, actions: mayEdit ? [setOwn(target, name, value), unsetOwn(target, name)] : throughStack };
    });
    const source = html`<span class="quiet">from a variable, an env file or the Compose file</span>`;
    const variables = [...written, ...(open ? hiddenNames(open, container) : []).map((name) => ({ name, source, actions: [] }))];
    const files = (container.envFrom ?? []).map((from) => (open && from.secretRef
      ? note(html`The values are stored in the Secret ${refLink({ kind: 'Secret', namespace: app.namespace, name: from.secretRef.name })},
        which only changes when you deploy.`)
      : html`<p>${sourceOf(app, from)}</p>`));
    if (open && !variables.length && !files.length) return '';
    const title = containers.length > 1 ? `Environment variables for ${container.name}` : open ? 'Set in the Compose file' : 'Environment variables';
    return section(title, html`${variables.length ? variableTable(`${app.id} ${container.name}`, variables) : files.length ? '' : note('No environment variables.')}${files}`,
      mayEdit ? actionButton(setOwn(target)) : '');
  })}`;
}

/** @typedef {{app: App, container: Container, reload: () => void}} Target */

/** @param {Target} target @param {string} [name] @param {string} [value] @returns {Action} */
function setOwn({ app, container, reload }, name, value) {
  const values = variableValues(name, value);
  return {
    label: name ? 'Change' : 'Add a variable', verb: 'Save', title: name ? `Change ${name}` : `Add a variable to ${nameOf(app)}`,
    body() {
      const before = container.env?.find((its) => its.name === values.name);
      return html`${variableFields(values, !name, '[^=]+')}${variableDifference(values, before && (before.value ?? '…'))}${restarts(app)}`;
    },
    command: () => `${kubectl('set env', app)} -c ${quote(container.name)} ${quote(values.name || 'NAME')}=VALUE`,
    async run() {
      await patchContainers(app, [{ name: container.name, env: [{ name: values.name, value: values.value, valueFrom: null }] }]);
      reload();
      return `Saved ${values.name}`;
    },
  };
}

/** @param {Target} target @param {string} name @returns {Action} */
const unsetOwn = ({ app, container, reload }, name) => ({
  label: 'Remove', title: `Remove ${name}?`, isDangerous: true,
  body: () => html`${difference(`${name}=••••••••`, '')}${restarts(app)}`,
  command: () => `${kubectl('set env', app)} -c ${quote(container.name)} ${quote(`${name}-`)}`,
  async run() {
    await patchContainers(app, [{ name: container.name, env: [{ name, $patch: 'delete' }] }]);
    reload();
    return `Removed ${name}`;
  },
});

/** @param {App} app */
export function appDomains(app) {
  const [{ value: object, error, reload }, { open, waits }] = [objectOf(app), stackOfApp(app)];
  if (open) return stackDomains(open, app);
  if (!object || waits) return awaited(error);
  const routes = object.metadata.annotations?.[SITES]?.split(',').map((route) => route.trim()) ?? [];
  const hostOf = (/** @type {string} */ route) => route.split(/[/:]/)[0].toLowerCase();
  const mayEdit = may('patch', app);
  const own = [...new Set(routes.map(hostOf))].map((host) => ({
    host, target: `${nameOf(app)}:${/:(\d+)/.exec(routes.find((route) => hostOf(route) === host) ?? '')?.[1]}`,
    remove: mayEdit ? {
      label: 'Remove', title: `Remove ${host}?`, isDangerous: true,
      ...changeSites(app, routes, () => routes.filter((route) => hostOf(route) !== host), reload),
    } : undefined,
  }));

  /** @type {Values} */
  const values = { host: '', port: String(containersOf(object).flatMap((its) => its.ports ?? [])[0]?.containerPort ?? '') };
  const change = changeSites(app, routes, () => [...routes, `${values.host.toLowerCase() || 'HOST'}:${values.port || 'PORT'}`], reload);
  const add = {
    ...change, label: 'Add a domain', verb: 'Add', title: `Add a domain to ${nameOf(app)}`,
    body: () => html`${hostField(values)}${field('Port', values, 'port', { type: 'port', isRequired: true, hint: 'The port your app listens on.' })}
      ${values.host && change.body()}`,
  };
  return domainTable(app, own, 'From an Ingress or a label', mayEdit ? add : undefined);
}

/** @param {App} app @param {string[]} before @param {() => string[]} after @param {() => void} reload */
const changeSites = (app, before, after, reload) => ({
  body: () => difference(before.join('\n'), after().join('\n')),
  command: () => `${kubectl('annotate', app)} ${after().length ? `--overwrite ${quote(`${SITES}=${after().join()}`)}` : `${SITES}-`}`,
  async run() {
    /** @type {KubeObject} */
    const { metadata } = await requestJson(pathOf(app));
    if ((metadata.annotations?.[SITES]?.replaceAll(' ', '') ?? '') !== before.join()) throw new Error('Someone else just changed the domains. Cancel and try again.');
    await patch(pathOf(app), { metadata: { annotations: { [SITES]: after().join() || null } } });
    reload();
    return `Saved the domains of ${nameOf(app)}`;
  },
});

/** @param {App} app @returns {Action | undefined} */
export function changeImage(app) {
  if (!hasVariables(app)) return undefined;
  const { open, waits } = stackOfApp(app);
  if (open) return open.mayEdit ? imageOfStack(app, open) : undefined;
  if (waits || !may('patch', app)) return undefined;

  /** @type {Values} */
  const values = {};
  /** @type {Container[]} */
  let containers = [];
  const imageOf = (/** @type {Container} */ { name, image }) => values[`image-${name}`] ?? image;
  const changed = () => containers.filter((container) => imageOf(container) !== container.image);
  return {
    label: 'Image', verb: 'Save', title: `Change the image of ${nameOf(app)}`,
    body() {
      const { value: object } = objectOf(app);
      if (!object) return loading;
      containers = containersOf(object);
      return html`${containers.map((container, at) => {
        values[`image-${container.name}`] ??= container.image;
        return field(containers.length > 1 ? `Image of ${container.name}` : 'Image', values, `image-${container.name}`, { isRequired: true, isFirst: !at, pattern: '\\S+' });
      })}${difference(containers.map(({ image }) => image).join('\n'), containers.map(imageOf).join('\n'))}${restarts(app)}`;
    },
    command: () => `${kubectl('set image', app)} ${changed().map((its) => quote(`${its.name}=${imageOf(its)}`)).join(' ') || 'CONTAINER=IMAGE'}`,
    async run() {
      if (!changed().length) return 'Nothing has changed';
      await patchContainers(app, changed().map((container) => ({ name: container.name, image: imageOf(container) })));
      return `Updating ${nameOf(app)}`;
    },
  };
}

/** A service that is built, or comes from Git, has no image to change. @param {App} app @param {OpenStack} open @returns {Action | undefined} */
function imageOfStack(app, open) {
  if (open.stack.spec.version.app?.image) return onlyImage(open);
  const file = ownFile(open.stack);
  if (!file || Object.hasOwn(open.stack.spec.version.builds ?? {}, open.service ?? '')) return undefined;
  const values = { image: app.images[0].replace(/@.*/, '') };
  const newText = () => withImage(file.text, open.service ?? '', values.image);
  const advice = `The form cannot change this service in ${file.path}. Edit the Compose file for ${open.name} instead.`;
  return withPlan(open, {
    label: 'Image', verb: 'Save and deploy', title: `Change the image of ${nameOf(app)}`,
    body: () => html`${field('Image', values, 'image', { isRequired: true, isFirst: true, pattern: '\\S+' })}
      ${newText() ? html`<div><p class="label">${file.path}</p>${difference(file.text, newText() ?? '')}</div>` : html`<p>${mark('warning', advice)}</p>`}`,
    command: () => `pontoon deploy --name ${argumentOf(open)}`,
    inputs: () => Boolean(values.image) && values,
    write: (options) => deployChange(open, ({ version }) => {
      const text = newText();
      if (!text) throw new Error(advice);
      replaceFile(version, file, text);
    }, options),
  });
}

/** For a stack of `pontoon deploy --image`, which has no file. @param {OpenStack} open */
function onlyImage(open) {
  const values = { image: open.stack.spec.version.app?.image ?? '' };
  return withPlan(open, {
    label: 'Image', verb: 'Save and deploy', title: `Change the image of ${open.name}`,
    body: () => field('Image', values, 'image', { isRequired: true, isFirst: true, pattern: '\\S+' }),
    command: () => `pontoon deploy --image ${quote(values.image || 'IMAGE')} --name ${argumentOf(open)}`,
    inputs: () => Boolean(values.image) && values,
    write: (options) => deployChange(open, ({ version }) => (version.app = { ...version.app, image: values.image }), options),
  });
}
