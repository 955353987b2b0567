// The sources that make a new stack without a file of the user's: an image or a repository.

import { adminPath } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { inNamespace, knowsRules, may, stackRef } from '../api/kube.js';
import { link } from '../api/live.js';
import { flags } from '../core/format.js';
import { keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { go, linkTo, refText, route } from '../core/route.js';
import { close } from '../parts/dialog.js';
import { beside, field, HOST_PATTERN, pick, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { tell } from '../parts/pieces.js';
import { envFlags, variableNames } from '../parts/variables.js';
import { follow, gitCommand, gitFields } from '../stack/git.js';
import { propose } from '../stack/plan.js';

/** @import { Review, StackName, WriteOptions } from '../api/stacks.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */
/** What the manager makes a version from. @typedef {{source: object, envFile?: string}} DeployInput */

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
const siteOf = ({ host, port }) => ({ hosts: host ? [host] : [], port: Number(port) || undefined });

/** @param {Values} values */
export const variablesField = (values) => field('Environment variables', values, 'variables', {
  type: 'lines', example: 'NAME=VALUE', hint: 'As in a .env file. Put a value with $, # or line breaks in single quotes.',
});

/**
 * Without `reviewed`, it only asks for the review.
 * @param {StackName} stack @param {DeployInput & WriteOptions} json @returns {Promise<Review & {services: number, grants: string[]}>}
 */
export const sendDeploy = ({ namespace, name }, json) =>
  requestJson(adminPath('projects/deploy', { namespace, stack: name }), { method: 'POST', json, lasts: true, isRead: !json.reviewed });

/** Proposes a deploy. Its input is `false` while the form is incomplete. @param {StackName} stack @param {DeployInput | false} input */
export function proposeDeploy(stack, input) {
  const { view, run, review } = propose((options) => sendDeploy(stack, { source: {}, ...input, ...options }), input && [stack, input]);
  return { view, review, run: () => run().then(() => showStack(stack)) };
}

/** @param {Values} values @returns {Source} */
export function fromImage(values) {
  const { image, host, port, publish, data, variables } = values;
  const stack = placeOf(values, nameAfter(image));
  const app = { image, ...siteOf(values), publishedPort: (publish && Number(port)) || undefined, volumes: data ? { [data]: 'data' } : {} };
  const { view, run } = proposeDeploy(stack, Boolean(image && (port || !(host || publish))) && { source: { image: app }, envFile: variables });
  return {
    fields: html`${field('Image', values, 'image', { isRequired: true, pattern: '\\S+', example: 'nginx:1.27' })}
      ${placeFields(values, nameAfter(image))}
      ${siteFields(values, 'The port your app listens on. Without a domain, it’s published on a free port of all nodes.', Boolean(host || publish))}
      ${tick('Publish the same port number on all nodes', values, 'publish')}
      ${variablesField(values)}
      ${field('Persistent directory', values, 'data', { pattern: '/[^:]*', example: '/data', hint: 'Optional. This directory is stored in a volume. Other files are lost when a replica is replaced.' })}
      ${view}`,
    command: `pontoon deploy${flags({ image: image || 'IMAGE', name: stack.name })}${inNamespace(stack.namespace)}`
      + flags({ host, port, publish: publish && port, volume: data && `data:${data}` }) + envFlags(variableNames(variables)),
    run,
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
      <p class="note">Leave Domain and Port empty if the repository has a Compose file. Other apps without a domain get a free port on all nodes.</p>
      ${variablesField(values)}`,
    command: gitCommand(placeOf(values, ''), values) + envFlags(variableNames(values.variables)),
    async run() {
      const stack = placeOf(values, usualName());
      await follow(stack, values, { app: siteOf(values), envFile: values.variables });
      showStack(stack);
    },
  };
}
