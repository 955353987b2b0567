// The variables of a stack, and those of one of its services.

import { stackRef } from '../api/kube.js';
import { argumentOf, idOf, outlineOf, runningVersion } from '../api/stacks.js';
import { quote } from '../core/format.js';
import { html } from '../core/html.js';
import { note, section } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { savedText } from '../parts/editor.js';
import { field, pick } from '../parts/form.js';
import { caution, refLink } from '../parts/pieces.js';
import { variableFields, variableTable, variableValues } from '../parts/variables.js';
import { ownFile, withPlan } from './change.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */

/** @param {OpenStack} open */
export function stackVariables(open) {
  const version = runningVersion(open.stack);
  // A button in the panel of one service must not change another.
  const isElsewhere = open.service && !version.app;
  const whole = open.mayEdit && !isElsewhere ? { ...open, service: undefined } : undefined;
  const variables = Object.entries(version.variables ?? {})
    .map(([name, value]) => ({ name, value, actions: whole ? [setVariable(whole, name, value), unsetVariable(whole, name)] : [] }));
  const use = version.app ? 'Variables are passed to your app’s environment.'
    : isElsewhere ? html`Any service can use these, so you change them in ${refLink(stackRef(open))}.`
      : html`Use variables in your Compose file as <code>\${NAME}</code>. Variables set directly in the file are listed under each service.`;
  const hasFailed = open.stack.status?.phase === 'Failed';
  return section(open.service ? `Environment variables for the ${open.name} stack` : 'Environment variables',
    html`${variables.length ? variableTable(idOf(open), variables) : ''}
      ${hasFailed && variables.length ? caution('the last deploy hasn’t succeeded, so your app may not be using these values') : ''}
      ${note(html`${variables.length ? '' : 'No variables yet. '}${use} Changes redeploy the stack and are saved for later deploys.`)}`,
    whole ? [actionButton(importVariables(whole)), actionButton(setVariable(whole))] : '');
}

/** Only for the open service, if there is one. @param {OpenStack} open @param {string} [name] @param {string} [base] Its value now, unless that's hidden. @returns {Action} */
export function setVariable(open, name, base) {
  const isHidden = Boolean(name) && base === undefined;
  const values = variableValues(name, base);
  values.service = open.service ?? '';
  const scope = () => {
    const services = (outlineOf(open.stack).value?.services ?? []).filter((its) => !its.isAddedDatabase);
    return pick('Add to', values, 'service', [['', 'Every service that uses it'], ...services.map((its) => [its.name, `Only ${its.name}`])]);
  };
  return withPlan(open, {
    label: name ? 'Change' : 'Add a variable', verb: 'Save and deploy',
    title: name ? `Change ${name} for ${open.service ?? open.name}` : `Add a variable to ${open.service ?? open.name}`,
    body: () => html`${variableFields(values, !name, '[^=\\s]+', isHidden)}${!name && !open.service && ownFile(open.stack) ? scope() : ''}`,
    command: () => (values.service ? `pontoon deploy --name ${argumentOf(open)}  # after you edit the Compose file`
      : `pontoon env set ${quote(values.name || 'NAME')}=VALUE --stack ${argumentOf(open)}`),
    edit() {
      const value = savedText({ base: base ?? '', text: values.value });
      return Boolean(values.name && (value || !isHidden))
        && (values.service ? { setServiceVariable: { service: values.service, name: values.name, value } } : { setVariables: { [values.name]: value } });
    },
  });
}

/** Only for the open service, if there is one. @param {OpenStack} open @param {string} name @returns {Action} */
export const unsetVariable = (open, name) => withPlan(open, {
  label: 'Remove', verb: 'Remove and deploy', title: `Remove ${name} from ${open.service ?? open.name}?`, isDangerous: true,
  command: () => (open.service ? `pontoon deploy --name ${argumentOf(open)}  # after you edit the Compose file`
    : `pontoon env unset ${quote(name)} --stack ${argumentOf(open)}`),
  edit: () => (open.service ? { unsetServiceVariable: { service: open.service, name } } : { unsetVariables: [name] }),
});

/** @param {OpenStack} open @returns {Action} */
function importVariables(open) {
  const values = { text: '' };
  return withPlan(open, {
    label: 'Import', verb: 'Import and deploy', title: `Import variables into ${open.name}`,
    body: () => field('Environment variables', values, 'text', { type: 'lines', isRequired: true, isFirst: true, hint: 'Paste a .env file. Other variables are kept.' }),
    command: () => `pontoon env import .env --stack ${argumentOf(open)}`,
    edit: () => Boolean(values.text) && { importVariables: values.text },
  });
}
