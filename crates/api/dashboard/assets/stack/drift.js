// How a stack's services differ from its deployment, and the button that puts them back.

import { argumentOf, isUnderWay } from '../api/stacks.js';
import { html } from '../core/html.js';
import { section } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { mark } from '../parts/icons.js';
import { withPlan } from './change.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */

/** @param {string[]} clauses */
const listOf = (clauses) => html`<ul class="names">${clauses.map((clause) =>
  html`<li class="long">${clause.charAt(0).toUpperCase()}${clause.slice(1)}</li>`)}</ul>`;

/** For the overview. @param {OpenStack} open */
export function drift(open) {
  const { phase, drift: clauses = [] } = open.stack.status ?? {};
  if (isUnderWay(phase) || !clauses.length) return '';
  const button = open.mayEdit ? actionButton(deployAgain(open, clauses), 'primary') : '';
  return section('Changed since the last deployment', listOf(clauses), button);
}

/** Unlike Redeploy, it builds nothing, and a rollback stays one. @param {OpenStack} open @param {string[]} clauses @returns {Action} */
function deployAgain(open, clauses) {
  const { latest, current } = open.stack.status ?? {};
  // The version of a deployment that has failed would put nothing back.
  const goesBack = Boolean(current && current !== latest);
  return withPlan(open, {
    label: 'Deploy again', title: `Deploy ${open.name} again`,
    body: () => html`<p>This reverts the changes below. To keep a change, add it to the Compose file instead.</p>${listOf(clauses)}
      ${goesBack ? html`<p>${mark('warning', `This rolls back to deployment ${current} and discards the changes in deployment ${latest}.`)}</p>` : ''}`,
    command: () => `pontoon stack reset ${argumentOf(open)}`,
    edit: () => 'reset',
  });
}
