// How a stack's services differ from its deployment, and the button that puts them back.

import { argumentOf, changeStack, isUnderWay, lastGood, randomText } from '../api/stacks.js';
import { html } from '../core/html.js';
import { note, section } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { mark } from '../parts/icons.js';
import { withPlan } from './change.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */

/** @param {string[]} clauses */
const listOf = (clauses) => html`<ul class="names">${clauses.map((clause) =>
  html`<li class="long">${clause.charAt(0).toUpperCase()}${clause.slice(1)}</li>`)}</ul>`;

/** For the overview. Variables in plain text have the same remedy. @param {OpenStack} open */
export function drift(open) {
  const { phase, drift: clauses = [], hasPlainVariables } = open.stack.status ?? {};
  if (isUnderWay(phase) || !(clauses.length || hasPlainVariables)) return '';
  const button = open.mayEdit ? actionButton(deployAgain(open, clauses), 'primary') : '';
  return clauses.length ? section('Changed since the last deployment', listOf(clauses), button)
    : section('Variables in plain text', note('Anyone who can view these services can read their environment variables. The next deploy moves the variables into Secrets.'), button);
}

/** Unlike Redeploy, it builds nothing, and a rollback stays one. @param {OpenStack} open @param {string[]} clauses @returns {Action} */
function deployAgain(open, clauses) {
  const { latest, current } = open.stack.status ?? {};
  // The version of a deployment that has failed would put nothing back.
  const goesBack = Boolean(clauses.length && current && current !== latest);
  return withPlan(open, {
    label: 'Deploy again', title: `Deploy ${open.name} again`,
    body: () => (clauses.length ? html`<p>This reverts the changes below. To keep a change, add it to the Compose file instead.</p>${listOf(clauses)}
      ${goesBack ? html`<p>${mark('warning', `This rolls back to deployment ${current} and discards the changes in deployment ${latest}.`)}</p>` : ''}`
      : html`<p>Replicas with environment variables will be replaced, just like during an update.</p>`),
    command: () => `pontoon stack ${clauses.length ? 'restore' : 'redeploy'} ${argumentOf(open)}`,
    async write(options) {
      const good = clauses.length ? await lastGood(open) : undefined;
      const back = good && { version: good.version, rollbackTo: good.number };
      // An empty request for images keeps their digests.
      const request = randomText();
      return changeStack(open, (spec) => Object.assign(spec, { request, images: { request } }, back), { ...options, isExact: true });
    },
  });
}
