// A pasted file is checked, and then deployed. A Compose file becomes a stack where that can be,
// and anything else loose objects.

import { inNamespace, knowsRules, may, stackRef } from '../api/kube.js';
import { link } from '../api/live.js';
import { argumentOf } from '../api/stacks.js';
import { count, quote } from '../core/format.js';
import { afterDraw, keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { drafts, editor } from '../parts/editor.js';
import { beside, pick } from '../parts/form.js';
import { envFlags, variableNames } from '../parts/variables.js';
import { checkObjects } from './objects.js';
import { nameField, proposeDeploy, sendDeploy } from './stacks.js';

/** @import { View } from '../core/html.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */
/** @typedef {{text: string, namespace: string, project?: string, variables: string}} Input */
/** What a check has found. Without `label`, it cannot be deployed. @typedef {{view: () => View, label?: string, apply: () => Promise<void>}} Plan */

const EXAMPLE = 'services:\n  web:\n    image: pontoon.local/hello\n    ports: ["8080:8080"]\n    deploy:\n      replicas: 3';
/** A path beside the file. */
const NEEDS_FILES = /[\s"']\.\.?\/|env_file:|build:/;
const DRAFTS = ['deploy', 'deploy variables'];

/** @param {Values} values @returns {Source} */
export function fromFile(values) {
  const [draft, variables] = DRAFTS.map((key) => drafts.get(key) ?? { base: '', text: '' });
  drafts.set(DRAFTS[0], draft).set(DRAFTS[1], variables);
  const checked = keep('checked file', () => /** @type {{input?: string, plan?: Plan}} */ ({}));
  const { namespace } = values;
  const mayKeep = may('create', stackRef({ namespace }));
  // A press can come before the frame that follows the last key.
  const read = () => {
    const isCompose = /^["']?(services|include)["']?:/m.test(draft.text);
    const named = /^name: *["']?([\w-]+)["']? *(#.*)?$/m.exec(draft.text)?.[1] ?? '';
    const input = { text: draft.text, namespace, project: values.name || undefined, variables: variables.text };
    const plan = checked.input === JSON.stringify(input) ? checked.plan : undefined;
    return { isCompose, isStack: isCompose && mayKeep, named, name: values.name || named, input, plan };
  };
  const { isCompose, isStack, named, name, plan } = read();
  const namespaces = [...new Set([namespace, ...(link.cluster?.namespaces ?? [])])].sort().map((its) => [its]);
  return {
    fields: html`${editor('Compose file or manifest', draft, `# A Compose file or a manifest\n${EXAMPLE}`)}
      <label class="entry" ?hidden=${!isCompose}>Environment variables (.env format)${editor('Environment variables (.env format)', variables, 'DB_PASSWORD=…')}</label>
      ${beside(isCompose ? nameField(values, named) : '', pick('Namespace', values, 'namespace', namespaces,
        isCompose && !isStack && knowsRules(namespace) ? 'This file won’t be saved, because you don’t have access to stacks in this namespace.' : ''))}
      ${isCompose && NEEDS_FILES.test(draft.text) ? html`<p class="note">A pasted Compose file can’t read other files. Either put
        their contents inline, deploy from Git, or run the command below in your project directory.</p>` : ''}
      <div id="plan" class="plan" role="status">${plan?.view()}</div>`,
    command: isStack ? `pontoon deploy --name ${argumentOf({ namespace, name: name || 'NAME' })}${envFlags(variableNames(variables.text))}`
      : isCompose ? `pontoon compose${values.name ? ` -p ${quote(values.name)}` : ''} -f FILE convert | kubectl apply -f -${inNamespace(namespace)}`
        : `kubectl apply --server-side --force-conflicts -f FILE${inNamespace(namespace)}`,
    label: plan?.label ?? 'Check',
    isEmpty: !draft.text.trim() || !knowsRules(namespace),
    async run() {
      const { isStack, name, input, plan } = read();
      if (plan?.label) return plan.apply().then(() => DRAFTS.forEach((key) => drafts.delete(key)));
      const found = (/** @type {Plan} */ its) => Object.assign(checked, { input: JSON.stringify(input), plan: its });
      if (isStack) found(await checkStack(name, input));
      else await checkObjects(input, found);
      afterDraw(() => document.getElementById('plan')?.scrollIntoView({ block: 'nearest' }));
    },
  };
}

/** @param {string} name @param {Input} input @returns {Promise<Plan>} */
async function checkStack(name, { text, namespace, variables }) {
  const stack = { namespace, name };
  const input = { source: { file: text }, envFile: variables };
  const { services } = await sendDeploy(stack, { ...input, request: 'check' });
  /** @type {ReturnType<typeof proposeDeploy>} */
  let proposal;
  return {
    label: `Deploy ${count(services, 'service')}`,
    view: () => (proposal = proposeDeploy(stack, input)).view,
    apply: () => proposal.run(),
  };
}
