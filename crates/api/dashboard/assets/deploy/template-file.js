// The form of a template that is a Compose file with an `x-template` section.

import { inNamespace } from '../api/kube.js';
import { flags } from '../core/format.js';
import { html } from '../core/html.js';
import { difference } from '../parts/editor.js';
import { beside, field, HOST_PATTERN, more } from '../parts/form.js';
import { prose } from '../parts/pieces.js';
import { envFlags, variableNames } from '../parts/variables.js';
import { nameAfter, placeFields, placeOf, proposeDeploy, variablesField } from './stacks.js';

/** @import { Template } from '../api/types.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */

/** @param {Values} values @param {Template} template @returns {Source} */
export function fromTemplateFile(values, template) {
  const stack = placeOf(values, nameAfter(template.name));
  const keyOf = (/** @type {string} */ variable) => `${template.name}-${variable}`;
  const [generated, asked] = [true, false].map((isPassword) => template.variables.filter(({ kind }) => (kind === 'password') === isPassword));
  const given = template.variables.filter((its) => values[keyOf(its.name)]);
  const variables = Object.fromEntries(given.map(({ name }) => [name, values[keyOf(name)]]));
  const isComplete = asked.every((variable) => variable.default !== undefined || given.includes(variable));
  const { view, run } = proposeDeploy(stack, isComplete && { source: { template: { name: template.name, variables } }, envFile: values.variables });
  return {
    fields: html`${placeFields(values, nameAfter(template.name))}
      ${asked.length ? beside(asked.map((its) => field(its.kind === 'host' ? 'Domain' : its.name, values, keyOf(its.name), {
        isRequired: its.default === undefined, example: its.default ?? (its.kind === 'host' ? 'app.example.com' : ''), hint: its.description,
        ...(its.kind === 'host' ? { pattern: HOST_PATTERN } : { type: its.default ? 'text' : 'lines' }),
      }))) : ''}
      ${generated.length || template.note ? html`<p class="note">${prose(template.note?.replaceAll('STACK', stack.name) ?? '')}
        ${generated.length ? 'Passwords are generated for you. Find them in the stack’s Variables tab.' : ''}</p>` : ''}
      ${more('Custom settings', generated.map((its) => field(its.name, values, keyOf(its.name), { type: 'password', hint: its.description })), variablesField(values))}
      ${more('The Compose file', difference('', template.text.trimEnd()))}${view}`,
    command: `pontoon deploy${flags({ template: template.name, name: values.name, host: variables[given.find(({ kind }) => kind === 'host')?.name ?? ''] })}`
      + inNamespace(values.namespace) + envFlags([...given.filter(({ kind }) => kind !== 'host').map((its) => its.name), ...variableNames(values.variables)]),
    run,
  };
}
