// The sources that make a new stack without a file of the user's: an image or a repository.

import { knowsRules, may, stackRef } from '../api/kube.js';
import { link } from '../api/live.js';
import { argumentOf, deployChange } from '../api/stacks.js';
import { quote } from '../core/format.js';
import { keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { go, linkTo, refText, route } from '../core/route.js';
import { close } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, HOST_PATTERN, more, pick, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { tell } from '../parts/pieces.js';
import { envFlags, parseVariables, variableNames } from '../parts/variables.js';
import { scalar } from '../stack/compose-text.js';
import { follow, gitCommand, gitFields } from '../stack/git.js';
import { propose } from '../stack/plan.js';

/** @import { StackName, Version } from '../api/stacks.js' */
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
export function placeFields(values, otherwise) {
  // The first one stays a choice, even if the user's roles do not list it.
  const first = keep('first namespace', () => values.namespace);
  const namespaces = [...new Set([first, values.namespace, ...(link.cluster?.stackNamespaces ?? [])])].sort();
  return beside(nameField(values, otherwise), pick('Namespace', values, 'namespace', namespaces.map((its) => [its])));
}

/** @param {Values} values @param {string} otherwise @returns {StackName} */
export const placeOf = ({ namespace, name }, otherwise) => ({ namespace, name: name || otherwise });

/** A name after the last part of an image or a repository. @param {string} text */
export const nameAfter = (text = '') => (text.replace(/\/+$/, '').split('/').pop() ?? '')
  .replace(/(\.git|[:@].*)$/, '').toLowerCase().replace(/[^a-z\d_]+/g, '-').replace(/^[-_]+|[-_]+$/g, '');

/** @param {Values} values @param {string} portHint @param {boolean} needsPort */
const siteFields = (values, portHint, needsPort) => beside(
  field('Domain', values, 'host', { pattern: HOST_PATTERN, example: 'app.example.com', hint: 'Optional. Every node serves it over HTTPS.' }),
  field('Port', values, 'port', { type: 'port', isRequired: needsPort, hint: portHint }));

/** @param {Values} values */
export const variablesField = (values) => field('Environment variables', values, 'variables', { type: 'lines', example: 'NAME=VALUE, one per line' });

/** Proposes a new stack. @param {() => StackName} stack @param {() => Version | Promise<Version>} version @param {unknown} inputs */
export function create(stack, version, inputs) {
  const { view, run } = propose(async (options) => {
    const wanted = await version();
    return deployChange(stack(), (spec) => (spec.version = wanted), { ...options, isNew: true });
  }, inputs);
  return { view, run: () => run().then(() => showStack(stack())) };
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
