// The variables of a stack. A Compose file that does not use one yet gets a line for it.

import { argumentOf, deployChange, idOf, outlineOf } from '../api/stacks.js';
import { quote } from '../core/format.js';
import { html } from '../core/html.js';
import { note, section } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { pick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { variableFields, variableTable, variableValues } from '../parts/variables.js';
import { ownFile, replaceFile, withPlan } from './change.js';
import { usesVariable, withoutVariable, withVariable } from './compose-text.js';

/** @import { Version } from '../api/stacks.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */

/** Without a Compose file, the one service gets them all. @param {Version} version @param {string} name */
const isUsed = ({ app, files }, name) => Boolean(app) || !files || Object.values(files).some((text) => usesVariable(text, name));

/** @param {OpenStack} open */
export function stackVariables(open) {
  const { version } = open.stack.spec;
  const variables = Object.entries(version.variables ?? {}).map(([name, value]) => ({
    name, value, remark: isUsed(version, name) ? undefined : 'Not used in the Compose file.',
    actions: open.mayEdit ? [setVariable(open, name, value), unset(open, name)] : [],
  }));
  return section(open.service ? `Environment variables for the ${open.name} stack` : 'Environment variables',
    html`${variables.length ? variableTable(idOf(open), variables) : ''}
      ${note(html`${variables.length ? '' : 'No variables yet. '}${version.app ? 'Variables are passed to your app’s environment.'
        : html`Use variables in your Compose file as <code>\${NAME}</code>. Variables set directly in the file are listed under each service.`} Changes redeploy the stack and are saved for later deploys.`)}`,
    open.mayEdit ? actionButton(setVariable(open)) : '');
}

/** @param {OpenStack} open @param {string} [name] @param {string} [value] What the service has now. @returns {Action} */
export function setVariable(open, name, value) {
  const { version } = open.stack.spec;
  const [values, file] = [variableValues(name, value), ownFile(open.stack)];
  const isUnused = () => /^\w+$/.test(values.name) && !isUsed(version, values.name);
  const newText = () => (file && isUnused() && values.service ? withVariable(file.text, values.service, values.name) : undefined);
  const use = () => {
    const services = outlineOf(open.stack).value?.services.map((service) => [service.name]) ?? [];
    values.service ||= open.service ?? services[0]?.[0];
    if (!isUnused()) return '';
    const text = newText();
    return html`${file && services.length > 1 ? pick('Add to service', values, 'service', services) : ''}
      ${file && text ? html`<div><p class="label">${file.path}</p>${difference(file.text, text)}</div>`
      : html`<p>${mark('warning', `This variable has no effect until the Compose file uses \${${values.name}}.`)}</p>`}`;
  };
  return withPlan(open, {
    label: name ? 'Change' : 'Add a variable', verb: 'Save and deploy', title: name ? `Change ${name}` : `Add a variable to ${open.name}`,
    body: () => html`${variableFields(values, !name, '[A-Za-z_]\\w*')}${use()}`,
    command: () => (newText() ? `pontoon deploy --name ${argumentOf(open)} --env ${values.name}=VALUE`
      : `pontoon env set ${quote(values.name || 'NAME')}=VALUE --stack ${argumentOf(open)}`),
    inputs: () => Boolean(values.name) && values,
    write: (options) => deployChange(open, (spec) => {
      const text = newText();
      if (file && text) replaceFile(spec.version, file, text);
      spec.version.variables = { ...spec.version.variables, [values.name]: values.value };
    }, options),
  });
}

/** @param {OpenStack} open @param {string} name @returns {Action} */
function unset(open, name) {
  const file = ownFile(open.stack);
  const newText = () => (file && withoutVariable(file.text, name) !== file.text ? withoutVariable(file.text, name) : undefined);
  return withPlan(open, {
    label: 'Remove', verb: 'Remove and deploy', title: `Remove ${name}?`, isDangerous: true,
    body: () => (file && newText() ? html`<div><p class="label">${file.path}</p>${difference(file.text, newText() ?? '')}</div>` : ''),
    command: () => `${newText() ? `pontoon deploy --name ${argumentOf(open)}\n` : ''}pontoon env unset ${quote(name)} --stack ${argumentOf(open)}`,
    write: (options) => deployChange(open, ({ version }) => {
      const text = newText();
      if (file && text) replaceFile(version, file, text);
      delete version.variables?.[name];
    }, options),
  });
}
