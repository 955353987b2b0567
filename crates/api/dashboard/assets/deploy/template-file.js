// The form of a template that is a Compose file with an `x-template` section.

import { requestJson } from '../api/http.js';
import { inNamespace, pathOf } from '../api/kube.js';
import { findStack, randomText, retainedVariables } from '../api/stacks.js';
import { flags } from '../core/format.js';
import { html } from '../core/html.js';
import { difference } from '../parts/editor.js';
import { beside, field, HOST_PATTERN, more } from '../parts/form.js';
import { prose } from '../parts/pieces.js';
import { envFlags } from '../parts/variables.js';
import { create, FILE, nameAfter, placeFields, placeOf } from './stacks.js';

/** @import { KubeObject } from '../api/kube.js' */
/** @import { StackName } from '../api/stacks.js' */
/** @import { Template } from '../api/types.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */

/** A volume that a removed stack of this name has left behind, as far as the user may see. @param {StackName} stack */
export async function oldVolume({ namespace, name }) {
  if (await findStack({ namespace, name })) return undefined;
  /** @type {{items: KubeObject[]}} */
  const { items } = await requestJson(pathOf({ kind: 'PersistentVolumeClaim', namespace, name: '' })).catch(() => ({ items: [] }));
  return items.map(({ metadata: { annotations } }) => annotations?.['pontoon.io/docker-volume'] ?? annotations?.['pontoon.io/docker-name'])
    .find((volume) => volume?.startsWith(`${name}_`));
}

/** @param {Values} values @param {Template} template @returns {Source} */
export function fromTemplateFile(values, template) {
  const stack = () => placeOf(values, nameAfter(template.name));
  const keyOf = (/** @type {string} */ variable) => `${template.name}-${variable}`;
  const [generated, asked] = [true, false].map((isPassword) => template.variables.filter(({ kind }) => (kind === 'password') === isPassword));
  const given = template.variables.filter((its) => values[keyOf(its.name)]);
  const retained = () => retainedVariables(stack(), template.project);
  const variables = (/** @type {Record<string, string | undefined>} */ old) => template.variables.map((its) =>
    [its.name, values[keyOf(its.name)] || (old[its.name] ?? (its.kind === 'password' ? randomText() : (its.default ?? '')))]);
  const isComplete = asked.every((variable) => variable.default !== undefined || given.includes(variable));
  const creation = create(stack, async () => ({ files: { [FILE]: template.text }, variables: Object.fromEntries(variables(await retained())) }), isComplete && values);
  return {
    fields: html`${placeFields(values, nameAfter(template.name))}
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
      const isNew = Object.keys(await retained()).length === 0;
      const volume = isNew && generated.some((its) => !values[keyOf(its.name)]) && await oldVolume(stack());
      if (volume) {
        throw new Error(`The volume ${volume} already exists, and a new password won’t work with its data. Enter the old password under “Custom passwords”, or choose another name.`);
      }
      await creation.run();
    },
  };
}
