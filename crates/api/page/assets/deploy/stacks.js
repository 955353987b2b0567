// The sources that make a new stack without a file of the user's: a template, an image, a repository.

import { requestJson } from '../api/http.js';
import { pathOf, stackRef } from '../api/kube.js';
import { deployChange, findStack, randomText } from '../api/stacks.js';
import { flags, quote } from '../core/format.js';
import { load } from '../core/frame.js';
import { current, html } from '../core/html.js';
import { go, linkTo, refText } from '../core/route.js';
import { close } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, HOST_PATTERN, more, tick } from '../parts/form.js';
import { awaited, prose, tell } from '../parts/pieces.js';
import { envFlags, parseVariables, variableNames } from '../parts/variables.js';
import { scalar } from '../stack/compose-text.js';
import { follow, gitCommand, gitFields } from '../stack/git.js';

/** @import { KubeObject } from '../api/kube.js' */
/** @import { Version } from '../api/stacks.js' */
/** @import { Template } from '../api/types.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */

export const FILE = 'compose.yaml';
/** The one service of an image, named as that of a Dockerfile. */
const SERVICE = 'web';

/** Leads from the dialog to the stack, where its rollout shows. @param {string} name */
export function showStack(name) {
  close();
  go(linkTo('apps/stacks', { ns: '', open: refText(stackRef(name)) }));
  tell(`Deploying ${name}`);
}

/** @param {Values} values @param {string} otherwise The name if the field stays empty. */
export const nameField = (values, otherwise) => field('Name of the stack', values, 'name', {
  isRequired: !otherwise, example: otherwise, pattern: '[a-z0-9]([a-z0-9_\\-]*[a-z0-9])?', hint: 'Small letters, digits, - and _.',
});

/** A name after the last part of an image or a repository. @param {string} text */
const nameAfter = (text = '') => (text.replace(/\/+$/, '').split('/').pop() ?? '')
  .replace(/(\.git|[:@].*)$/, '').toLowerCase().replace(/[^a-z\d_]+/g, '-').replace(/^[-_]+|[-_]+$/g, '');

/** @param {Values} values @param {string} portHint @param {boolean} needsPort */
const siteFields = (values, portHint, needsPort) => beside(
  field('Host name', values, 'host', { pattern: HOST_PATTERN, example: 'app.example.com', hint: 'Optional. Every node serves it over HTTPS.' }),
  field('Port', values, 'port', { type: 'port', isRequired: needsPort, hint: portHint }));

/** @param {Values} values */
const variablesField = (values) => field('Variables', values, 'variables', { type: 'lines', example: 'NAME=VALUE, one in each line' });

/** @param {string} name @param {Version} version */
const create = (name, version) => deployChange(name, (spec) => (spec.version = version), 'new').then(() => showStack(name));

/** A volume that a removed stack of this name has left behind, as far as the user may see. @param {string} name */
async function oldVolume(name) {
  if (await findStack(name)) return undefined;
  /** @type {{items: KubeObject[]}} */
  const { items } = await requestJson(pathOf({ kind: 'PersistentVolumeClaim', namespace: 'default', name: '' })).catch(() => ({ items: [] }));
  return items.map(({ metadata }) => metadata.annotations?.['pontoon.io/docker-volume']).find((volume) => volume?.startsWith(`${name}_`));
}

/** @param {Values} values @returns {Source} */
export function fromTemplate(values) {
  const { value, error } = load('templates', (signal) => /** @type {Promise<{templates: Template[]}>} */ (requestJson('/ui/templates', { signal })), 60_000);
  const all = value?.templates ?? [];
  const idOf = (/** @type {Template} */ { source, name }) => `${source}/${name}`;
  const template = all.find((its) => idOf(its) === values.template) ?? all[0];
  if (!template) return { fields: awaited(error), command: 'pontoon template ls', isEmpty: true, run: async () => undefined };

  const name = () => values.name || nameAfter(template.name);
  const keyOf = (/** @type {string} */ variable) => `${template.name}-${variable}`;
  const [generated, asked] = [true, false].map((isPassword) => template.variables.filter(({ kind }) => (kind === 'password') === isPassword));
  const given = template.variables.filter((its) => values[keyOf(its.name)]);
  return {
    fields: html`<fieldset class="options"><legend class="unseen">Template</legend>${all.map((its) => html`<label>
        <input type="radio" name="template" .checked=${current(its === template)} @input=${() => (values.template = idOf(its))}>
        <b>${its.title}</b><small>${its.description}${its.source === 'built-in' ? '' : ` From ${its.source}.`}</small></label>`)}</fieldset>
      ${beside(nameField(values, nameAfter(template.name)), asked.map((its) => field(its.kind === 'host' ? 'Host name' : its.name, values, keyOf(its.name), {
        isRequired: its.default === undefined, example: its.default ?? (its.kind === 'host' ? 'app.example.com' : ''),
        pattern: its.kind === 'host' ? HOST_PATTERN : undefined, hint: its.description,
      })))}
      ${generated.length || template.note ? html`<p class="note">${prose(template.note?.replaceAll('STACK', name()) ?? '')}
        ${generated.length ? 'Passwords are generated, and show in the stack’s Variables.' : ''}</p>` : ''}
      ${generated.length ? more('Passwords of your own', generated.map((its) =>
        field(its.name, values, keyOf(its.name), { type: 'password', hint: its.description }))) : ''}
      ${more('The Compose file', difference('', template.text.trimEnd()))}`,
    command: `pontoon deploy${flags({ template: template.name, name: values.name, host: values[keyOf(given.find(({ kind }) => kind === 'host')?.name ?? '')] })}`
      + envFlags(given.filter(({ kind }) => kind !== 'host').map((its) => its.name)),
    async run() {
      const volume = generated.some((its) => !values[keyOf(its.name)]) && await oldVolume(name());
      if (volume) {
        throw new Error(`The volume ${volume} exists, and a new password would not open its data. Give the old one under “Passwords of your own”, or choose another name.`);
      }
      const variables = template.variables.map((its) => [its.name, values[keyOf(its.name)] || (its.kind === 'password' ? randomText() : (its.default ?? ''))]);
      await create(name(), { files: { [FILE]: template.text }, variables: Object.fromEntries(variables) });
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
  const name = () => values.name || nameAfter(values.image);
  const shown = quote(name() || 'NAME');
  return {
    fields: html`${beside(field('Image', values, 'image', { isRequired: true, pattern: '\\S+', example: 'nginx:1.27' }), nameField(values, nameAfter(values.image)))}
      ${siteFields(values, 'Where the program listens.', Boolean(values.host || values.publish))}
      ${tick('Open this port on all nodes, to everybody', values, 'publish')}
      ${variablesField(values)}
      ${field('Directory to keep', values, 'data', { pattern: '/[^:]*', example: '/data', hint: 'Optional. It gets a volume; other files end with each task.' })}
      ${more(`The stack’s ${FILE}`, difference('', imageFile(values).trimEnd()))}`,
    command: `pontoon deploy --name ${shown}${envFlags(variableNames(values.variables))}  # beside that ${FILE}`
      + (values.host ? `\npontoon stack domain ${shown} ${quote(values.host)} ${SERVICE}:${values.port || 'PORT'}` : ''),
    run: async () => create(name(), {
      files: { [FILE]: imageFile(values) },
      variables: parseVariables(values.variables),
      domains: values.host ? { [values.host.toLowerCase()]: { service: SERVICE, port: Number(values.port) } } : undefined,
    }),
  };
}

/** @param {Values} values @returns {Source} */
export function fromGit(values) {
  const name = () => values.name || nameAfter(values.url);
  return {
    fields: html`${gitFields(values, false)}${nameField(values, nameAfter(values.url))}
      ${siteFields(values, 'Empty for the one that the image exposes.', false)}
      <p class="note">Host name and port are for a Dockerfile; without a host, a free port opens on all nodes. A Compose file names its own.</p>
      ${variablesField(values)}`,
    command: gitCommand(values.name, values) + envFlags(variableNames(values.variables)),
    async run() {
      const variables = parseVariables(values.variables);
      const { host, port } = values;
      await follow(name(), values, 'new', ({ version, git }) => {
        version.variables = variables;
        if (git && (host || port)) git.app = { hosts: host ? [host.toLowerCase()] : undefined, port: Number(port) || undefined };
      });
      showStack(name());
    },
  };
}
