// The variables, domains and images of an app, in forms. Those of a stack's app go through the stack,
// whose next deployment would undo any other change.

import { kubectl, may, objectOf, stackRef } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { argumentOf } from '../api/stacks.js';
import { quote } from '../core/format.js';
import { loading } from '../core/frame.js';
import { html } from '../core/html.js';
import { actionButton } from '../parts/dialog.js';
import { domainTable, hostField } from '../parts/domains.js';
import { difference, savedText } from '../parts/editor.js';
import { field, tick } from '../parts/form.js';
import { awaited, nameOf, refLink } from '../parts/pieces.js';
import { variableDifference, variableFields, variableTable, variableValues } from '../parts/variables.js';
import { openStack, ownFile, withPlan } from '../stack/change.js';
import { stackDomains } from '../stack/domains.js';
import { setVariable, stackVariables, unsetVariable } from '../stack/variables.js';
import { editAction } from './edit.js';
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

/** The text that the container gets, unless `$(NAME)` puts another variable in it. @param {string} value */
const literal = (value) => (value.replaceAll('$$', '').includes('$(') ? undefined : value.replaceAll('$$', '$'));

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
  // Without a Compose file, a stack's variables are those of its app. A sidecar is a service of its own in the file.
  const service = open?.mayEdit && !open.stack.spec.version.app ? open : undefined;
  return html`${containers.map((container, at) => {
    /** @param {string} name @param {string} [value] */
    const throughStack = (name, value) => (service && !at ? [setVariable(service, name, value), ...ownFile(service.stack) ? [unsetVariable(service, name)] : []] : []);
    const target = { app, object, container, reload };
    const written = (container.env ?? []).map(({ name, value = '', valueFrom }) => {
      if (valueFrom) return { name, source: sourceOf(app, valueFrom), actions: mayEdit ? [unsetOwn(target, name)] : [] };
      // What the workload has is not the whole value, so no form may start with it.
      if (maskedParts(value) !== value) return { name, source: mono(maskedParts(value)), actions: [] };
      return { name, value: literal(value) ?? value, actions: mayEdit ? [setOwn(target, name, value), unsetOwn(target, name)] : throughStack(name, literal(value) ?? value) };
    });
    const source = html`<span class="quiet">from a variable, an env file or the Compose file</span>`;
    const variables = [...written, ...(open ? hiddenNames(open, container) : []).map((name) => ({ name, source, actions: throughStack(name) }))];
    const files = (container.envFrom ?? []).map((from) => (open && from.secretRef
      ? note(html`The values are stored in the Secret ${refLink({ kind: 'Secret', namespace: app.namespace, name: from.secretRef.name })},
        which only changes when you deploy.`)
      : html`<p>${sourceOf(app, from)}</p>`));
    const add = mayEdit ? setOwn(target) : service && !at && setVariable(service);
    if (open && !add && !variables.length && !files.length) return '';
    const title = containers.length > 1 ? `Environment variables for ${container.name}` : open ? `Environment variables for ${open.service}` : 'Environment variables';
    return section(title, html`${variables.length ? variableTable(`${app.id} ${container.name}`, variables) : files.length ? '' : note('No environment variables.')}${files}`,
      add ? actionButton(add) : '');
  })}${open && stackVariables(open)}`;
}

/** @typedef {{app: App, object: KubeObject, reload: () => void}} Opened */
/** @typedef {Opened & {container: Container}} Target */

/** @param {Opened} opened @param {() => object} form @param {() => string} message */
const saving = ({ object, reload }, form, message) => ({
  edit: () => ({ base: object, change: { form: form() } }),
  done() {
    reload();
    return message();
  },
});

/** @param {Target} target @param {string} [name] @param {string} [stored] @returns {Action} */
function setOwn(target, name, stored = '') {
  const { app, container } = target;
  const base = literal(stored) ?? stored;
  /** @type {Values} */
  const values = { ...variableValues(name, base), expands: literal(stored) === undefined ? 'true' : '' };
  const value = () => savedText({ base, text: values.value });
  const mayRefer = () => values.value.includes('$(');
  const variable = () => ({ container: container.name, name: values.name, value: value(), hasReferences: mayRefer() && Boolean(values.expands) });
  return editAction(app, {
    label: name ? 'Change' : 'Add a variable', verb: 'Save', title: name ? `Change ${name}` : `Add a variable to ${nameOf(app)}`,
    body: () => html`${variableFields(values, !name, '[^=]+')}
      ${mayRefer() ? tick('Replace $(NAME) with the value of that variable', values, 'expands') : ''}${restarts(app)}`,
    preview() {
      const before = container.env?.findLast((its) => its.name === values.name);
      const text = before?.valueFrom ? '…' : before?.value ?? '';
      return variableDifference({ name: values.name, value: value() }, before && (literal(text) ?? text));
    },
    command: () => `${kubectl('set env', app)} -c ${quote(container.name)} ${quote(values.name || 'NAME')}=VALUE`,
    ...saving(target, () => ({ variable: variable() }), () => `Saved ${values.name}`),
  });
}

/** @param {Target} target @param {string} name @returns {Action} */
const unsetOwn = (target, name) => editAction(target.app, {
  label: 'Remove', title: `Remove ${name}?`, isDangerous: true, hidesValues: true,
  body: () => restarts(target.app),
  preview: () => difference(`${name}=••••••••`, ''),
  command: () => `${kubectl('set env', target.app)} -c ${quote(target.container.name)} ${quote(`${name}-`)}`,
  ...saving(target, () => ({ variable: { container: target.container.name, name } }), () => `Removed ${name}`),
});

/** @param {App} app */
export function appDomains(app) {
  const [{ value: object, error, reload }, { open, waits }] = [objectOf(app), stackOfApp(app)];
  if (open) return stackDomains(open, app);
  if (!object || waits) return awaited(error);
  const routes = object.metadata.annotations?.[SITES]?.split(',').map((route) => route.trim()) ?? [];
  const hostOf = (/** @type {string} */ route) => route.split(/[/:]/)[0].toLowerCase();
  const mayEdit = may('patch', app);
  const change = (/** @type {() => object} */ form, /** @type {() => string[]} */ after) => ({
    preview: () => difference(routes.join('\n'), after().join('\n')),
    command: () => `${kubectl('annotate', app)} ${after().length ? `--overwrite ${quote(`${SITES}=${after().join()}`)}` : `${SITES}-`}`,
    ...saving({ app, object, reload }, form, () => `Saved the domains of ${nameOf(app)}`),
  });
  const own = [...new Set(routes.map(hostOf))].map((host) => ({
    host, target: `${nameOf(app)}:${/:(\d+)/.exec(routes.find((route) => hostOf(route) === host) ?? '')?.[1]}`,
    remove: mayEdit ? editAction(app, {
      label: 'Remove', title: `Remove ${host}?`, isDangerous: true,
      ...change(() => ({ removeDomain: { host } }), () => routes.filter((route) => hostOf(route) !== host)),
    }) : undefined,
  }));

  /** @type {Values} */
  const values = { host: '', port: String(containersOf(object).flatMap((its) => its.ports ?? [])[0]?.containerPort ?? '') };
  const add = editAction(app, {
    label: 'Add a domain', verb: 'Add', title: `Add a domain to ${nameOf(app)}`,
    body: () => html`${hostField(values)}${field('Port', values, 'port', { type: 'port', isRequired: true, hint: 'The port your app listens on.' })}`,
    ...change(() => ({ addDomain: { host: values.host, port: Number(values.port) } }),
      () => [...routes, `${values.host.toLowerCase() || 'HOST'}:${values.port || 'PORT'}`]),
  });
  return domainTable(app, own, 'From an Ingress or a label', mayEdit ? add : undefined);
}

/** @param {App} app @returns {Action | undefined} */
export function changeImage(app) {
  if (!hasVariables(app)) return undefined;
  const { open, waits } = stackOfApp(app);
  if (open) return open.mayEdit ? imageOfStack(app, open) : undefined;
  if (waits || !may('patch', app)) return undefined;

  /** @type {Values} */
  const values = {};
  /** The version that the form has started from. @type {KubeObject | undefined} */
  let base;
  const containers = () => (base ? containersOf(base) : []);
  const imageOf = (/** @type {Container} */ { name, image }) => values[`image-${name}`] ?? image;
  const changed = () => containers().flatMap((its) => (imageOf(its) === its.image ? [] : [[its.name, imageOf(its)]]));
  return editAction(app, {
    label: 'Image', verb: 'Save', title: `Change the image of ${nameOf(app)}`,
    body() {
      base ??= objectOf(app).value;
      if (!base) return loading;
      return html`${containers().map((container, at, all) => {
        values[`image-${container.name}`] ??= container.image;
        return field(all.length > 1 ? `Image of ${container.name}` : 'Image', values, `image-${container.name}`, { isRequired: true, isFirst: !at, pattern: '\\S+' });
      })}${restarts(app)}`;
    },
    preview: () => difference(containers().map(({ image }) => image).join('\n'), containers().map(imageOf).join('\n')),
    command: () => `${kubectl('set image', app)} ${changed().map((its) => quote(its.join('='))).join(' ') || 'CONTAINER=IMAGE'}`,
    edit: () => ({ base, change: { form: { images: Object.fromEntries(changed()) } } }),
    done: () => (changed().length ? `Updating ${nameOf(app)}` : 'Nothing has changed'),
  });
}

/** A service that is built, or comes from Git, has no image to change. @param {App} app @param {OpenStack} open @returns {Action | undefined} */
function imageOfStack(app, open) {
  const { app: only, builds = {} } = open.stack.spec.version;
  if (!only?.image && (!ownFile(open.stack) || Object.hasOwn(builds, open.service ?? ''))) return undefined;
  const values = { image: only?.image ?? app.images[0].replace(/@.*/, '') };
  return withPlan(open, {
    label: 'Image', verb: 'Save and deploy', title: `Change the image of ${nameOf(app)}`,
    body: () => field('Image', values, 'image', { isRequired: true, isFirst: true, pattern: '\\S+' }),
    command: () => `pontoon deploy ${only ? `--image ${quote(values.image || 'IMAGE')} ` : ''}--name ${argumentOf(open)}`,
    edit: () => Boolean(values.image) && { setImage: { service: open.service, image: values.image } },
  });
}
