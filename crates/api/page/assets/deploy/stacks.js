// The sources that make a new stack without a file of the user's: a template, an image, a repository.

import { requestJson } from '../api/http.js';
import { inNamespace, knowsRules, may, pathOf, stackRef } from '../api/kube.js';
import { link } from '../api/live.js';
import { argumentOf, deployChange, findStack, randomText } from '../api/stacks.js';
import { flags, quote } from '../core/format.js';
import { keep, load } from '../core/frame.js';
import { current, html } from '../core/html.js';
import { go, linkTo, refText, route } from '../core/route.js';
import { close } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, HOST_PATTERN, more, pick, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, prose, tell } from '../parts/pieces.js';
import { envFlags, parseVariables, variableNames } from '../parts/variables.js';
import { scalar } from '../stack/compose-text.js';
import { follow, gitCommand, gitFields } from '../stack/git.js';
import { propose } from '../stack/plan.js';

/** @import { KubeObject } from '../api/kube.js' */
/** @import { StackName, Version } from '../api/stacks.js' */
/** @import { Template } from '../api/types.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */

export const FILE = 'compose.yaml';
/** The one service of an image, named as that of a Dockerfile. */
const SERVICE = 'web';

/** Leads from the dialog to the stack, where its rollout shows. @param {StackName} stack */
export function showStack(stack) {
  close();
  go(linkTo('apps/stacks', { ns: route.params.ns && stack.namespace, open: refText(stackRef(stack)) }));
  tell(`Deploying ${stack.name}`);
}

/** @param {Values} values @param {string} otherwise The name if the field stays empty. */
export const nameField = (values, otherwise) => field('Stack name', values, 'name', {
  isRequired: !otherwise, example: otherwise, pattern: '[a-z0-9]([a-z0-9_\\-]*[a-z0-9])?', hint: 'Lowercase letters, digits, - and _.',
});

/** The name of a new stack, and its namespace. @param {Values} values @param {string} otherwise */
function placeFields(values, otherwise) {
  // The first one stays a choice, even if the user's roles do not list it.
  const first = keep('first namespace', () => values.namespace);
  const namespaces = [...new Set([first, values.namespace, ...(link.cluster?.stackNamespaces ?? [])])].sort();
  return beside(nameField(values, otherwise), pick('Namespace', values, 'namespace', namespaces.map((its) => [its])));
}

/** @param {Values} values @param {string} otherwise @returns {StackName} */
const placeOf = ({ namespace, name }, otherwise) => ({ namespace, name: name || otherwise });

/** A name after the last part of an image or a repository. @param {string} text */
const nameAfter = (text = '') => (text.replace(/\/+$/, '').split('/').pop() ?? '')
  .replace(/(\.git|[:@].*)$/, '').toLowerCase().replace(/[^a-z\d_]+/g, '-').replace(/^[-_]+|[-_]+$/g, '');

/** @param {Values} values @param {string} portHint @param {boolean} needsPort */
const siteFields = (values, portHint, needsPort) => beside(
  field('Domain', values, 'host', { pattern: HOST_PATTERN, example: 'app.example.com', hint: 'Optional. Every node serves it over HTTPS.' }),
  field('Port', values, 'port', { type: 'port', isRequired: needsPort, hint: portHint }));

/** @param {Values} values */
const variablesField = (values) => field('Environment variables', values, 'variables', { type: 'lines', example: 'NAME=VALUE, one per line' });

/** Proposes a new stack. @param {() => StackName} stack @param {() => Version} version @param {unknown} inputs */
function create(stack, version, inputs) {
  const { view, run } = propose((options) => deployChange(stack(), (spec) => (spec.version = version()), { ...options, isNew: true }), inputs);
  return { view, run: () => run().then(() => showStack(stack())) };
}

/** A volume that a removed stack of this name has left behind, as far as the user may see. @param {StackName} stack */
async function oldVolume({ namespace, name }) {
  if (await findStack({ namespace, name })) return undefined;
  /** @type {{items: KubeObject[]}} */
  const { items } = await requestJson(pathOf({ kind: 'PersistentVolumeClaim', namespace, name: '' })).catch(() => ({ items: [] }));
  return items.map(({ metadata: { annotations } }) => annotations?.['pontoon.io/docker-volume'] ?? annotations?.['pontoon.io/docker-name'])
    .find((volume) => volume?.startsWith(`${name}_`));
}

/** @param {Values} values @returns {Source} */
export function fromTemplate(values) {
  // All namespaces have the same ones, so they are not read again for another.
  const path = () => `/ui/templates?${new URLSearchParams({ namespace: values.namespace })}`;
  const { value, error } = load('templates', (signal) => /** @type {Promise<{templates: Template[]}>} */ (requestJson(path(), { signal })), 60_000);
  const all = value?.templates ?? [];
  const idOf = (/** @type {Template} */ { source, name }) => `${source}/${name}`;
  const template = all.find((its) => idOf(its) === values.template) ?? all[0];
  if (!template) {
    return { fields: html`${awaited(error)}${error && placeFields(values, '')}`, command: 'pontoon template ls', isEmpty: true, run: async () => undefined };
  }

  const stack = () => placeOf(values, nameAfter(template.name));
  const keyOf = (/** @type {string} */ variable) => `${template.name}-${variable}`;
  const [generated, asked] = [true, false].map((isPassword) => template.variables.filter(({ kind }) => (kind === 'password') === isPassword));
  const given = template.variables.filter((its) => values[keyOf(its.name)]);
  const variables = () => template.variables.map((its) => [its.name, values[keyOf(its.name)] || (its.kind === 'password' ? randomText() : (its.default ?? ''))]);
  const isComplete = asked.every((variable) => variable.default !== undefined || given.includes(variable));
  const creation = create(stack, () => ({ files: { [FILE]: template.text }, variables: Object.fromEntries(variables()) }), isComplete && values);
  return {
    fields: html`<fieldset class="options"><legend class="unseen">Template</legend>${all.map((its) => html`<label>
        <input type="radio" name="template" .checked=${current(its === template)} @input=${() => (values.template = idOf(its))}>
        <b>${its.title}</b><small>${its.description}${its.source === 'built-in' ? '' : ` From ${its.source}.`}</small></label>`)}</fieldset>
      ${placeFields(values, nameAfter(template.name))}
      ${asked.length ? beside(asked.map((its) => field(its.kind === 'host' ? 'Domain' : its.name, values, keyOf(its.name), {
        isRequired: its.default === undefined, example: its.default ?? (its.kind === 'host' ? 'app.example.com' : ''),
        pattern: its.kind === 'host' ? HOST_PATTERN : undefined, hint: its.description,
      }))) : ''}
      ${generated.length || template.note ? html`<p class="note">${prose(template.note?.replaceAll('STACK', stack().name) ?? '')}
        ${generated.length ? 'Passwords are generated for you. Find them in the stack’s Variables tab.' : ''}</p>` : ''}
      ${generated.length ? more('Custom passwords', generated.map((its) =>
        field(its.name, values, keyOf(its.name), { type: 'password', hint: its.description }))) : ''}
      ${more('The Compose file', difference('', template.text.trimEnd()))}${creation.view}`,
    command: `pontoon deploy${flags({ template: template.name, name: values.name, host: values[keyOf(given.find(({ kind }) => kind === 'host')?.name ?? '')] })}`
      + inNamespace(values.namespace) + envFlags(given.filter(({ kind }) => kind !== 'host').map((its) => its.name)),
    async run() {
      const volume = generated.some((its) => !values[keyOf(its.name)]) && await oldVolume(stack());
      if (volume) {
        throw new Error(`The volume ${volume} already exists, and a new password won’t work with its data. Enter the old password under “Custom passwords”, or choose another name.`);
      }
      await creation.run();
    },
  };
}

/** The Compose file of an image. @param {Values} values */
function imageFile({ image, port, publish, data, variables }) {
  const names = variableNames(variables);
  return [
    'services:', `  ${SERVICE}:`, `    image: ${scalar(image || 'image')}`,
    ...(port ? [publish ? `    ports: ["${port}:${port}"]` : `    expose: ["${port}"]`] : []),
    ...(names.length ? ['    environment:', ...names.map((name) => `      ${name}: \${${name}}`)] : []),
    ...(data ? ['    volumes:', `      - ${scalar(`data:${data}`)}`, 'volumes:', '  data:'] : []),
  ].map((line) => `${line}\n`).join('');
}

/** @param {Values} values @returns {Source} */
export function fromImage(values) {
  const stack = () => placeOf(values, nameAfter(values.image));
  const shown = argumentOf(placeOf(values, nameAfter(values.image) || 'NAME'));
  const creation = create(stack, () => ({
    files: { [FILE]: imageFile(values) },
    variables: parseVariables(values.variables),
    domains: values.host ? { [values.host.toLowerCase()]: { service: SERVICE, port: Number(values.port) } } : undefined,
  }), Boolean(values.image && (values.port || !values.host)) && values);
  return {
    fields: html`${field('Image', values, 'image', { isRequired: true, pattern: '\\S+', example: 'nginx:1.27' })}
      ${placeFields(values, nameAfter(values.image))}
      ${siteFields(values, 'The port your app listens on.', Boolean(values.host || values.publish))}
      ${tick('Make this port public on all nodes', values, 'publish')}
      ${variablesField(values)}
      ${field('Persistent directory', values, 'data', { pattern: '/[^:]*', example: '/data', hint: 'Optional. This directory is stored in a volume. Other files are lost when a replica is replaced.' })}
      ${more(`The stack’s ${FILE}`, difference('', imageFile(values).trimEnd()))}${creation.view}`,
    command: `pontoon deploy --name ${shown}${envFlags(variableNames(values.variables))}  # in the directory with ${FILE}`
      + (values.host ? `\npontoon domain add --stack ${shown} ${quote(values.host)} ${SERVICE}:${values.port || 'PORT'}` : ''),
    run: creation.run,
  };
}

/** @param {Values} values @returns {Source} */
export function fromGit(values) {
  // The path of `git@HOST:PATH` need not have a slash.
  const usualName = () => nameAfter(values.url?.replace(/^[^/]*:/, ''));
  const builds = { kind: 'Build.pontoon.io', plural: 'builds', ...placeOf(values, usualName()) };
  const refusal = knowsRules(values.namespace) && !may('create', builds)
    ? html`<p>${mark('warning', `You don’t have permission to build in ${values.namespace}. Ask for the pontoon:deployer role.`)}</p>` : '';
  return {
    fields: html`${refusal}${gitFields(values.namespace, values, false)}${placeFields(values, usualName())}
      ${siteFields(values, 'Leave empty to use the image’s exposed port.', false)}
      <p class="note">Domain and port apply to Dockerfile apps. Without a domain, a free port is published on all nodes. For Compose apps, set both in the Compose file.</p>
      ${variablesField(values)}`,
    command: gitCommand(placeOf(values, ''), values) + envFlags(variableNames(values.variables)),
    async run() {
      const variables = parseVariables(values.variables);
      const [stack, { host, port }] = [placeOf(values, usualName()), values];
      await follow(stack, values, 'new', ({ version, git }) => {
        version.variables = variables;
        if (git && (host || port)) git.app = { hosts: host ? [host.toLowerCase()] : undefined, port: Number(port) || undefined };
      });
      showStack(stack);
    },
  };
}
