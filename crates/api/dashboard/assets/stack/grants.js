// What a stack may use besides its own objects, and what its newest commit waits for. A change of
// grants is no deployment.

import { argumentOf, needsOf } from '../api/stacks.js';
import { count, quote } from '../core/format.js';
import { html } from '../core/html.js';
import { note, rowButtons, section, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, pick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { none } from '../parts/pieces.js';
import { withPlan } from './change.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */

const ROWS_MAX = 500;

/** What each kind allows, an example, and whether that reaches into the nodes. @type {Map<string, [string, string, boolean?]>} */
const KINDS = new Map([
  ['domain', ['Serve a domain', '*.example.com']],
  ['port', ['Open a port on all nodes', '8000-8100']],
  ['volume', ['Mount a volume from outside the stack', 'shop_data:ro']],
  ['network', ['Join a network from outside the stack', 'proxy']],
  ['secret', ['Read a secret from outside the stack', 'db-password']],
  ['config', ['Read a config from outside the stack', 'settings']],
  ['service', ['Use a service from outside the stack', 'shop_web']],
  ['database', ['Log in to another stack’s database', 'shop/postgres']],
  ['image', ['Run an image from another stack or namespace', 'stack.local/shop/web']],
  ['host-path', ['Bind mount a host path', '/srv/media:ro', true]],
  ['host-port', ['Listen on a host port', '53/udp', true]],
  ['device', ['Use a host device', '/dev/dri', true]],
  ['capability', ['Use a Linux capability', 'NET_ADMIN', true]],
  ['privilege', ['Run with less isolation', 'host-network', true]],
]);

/** @param {string} grant */
const kindOf = (grant) => KINDS.get(grant.split('=')[0]);

/** A grant is never cut short, since its end may matter. @param {string} grant */
const cellsOf = (grant) => [html`<code class="long">${grant}</code>`, kindOf(grant)?.[0] ?? none];

/** @param {string[]} grants */
const reachesNodes = (grants) => grants.some((grant) => kindOf(grant)?.[2]);

/** @param {string[]} grants */
const risk = (grants) => (reachesNodes(grants)
  ? html`<p class="long">${mark('warning', 'This grants access to your nodes. Anyone who can change the stack or push to its branch gets the same access.')}</p>` : '');

/** @param {OpenStack} open @param {string[]} grants */
const grantCommand = (open, grants) => `pontoon stack grant ${argumentOf(open)} ${grants.map(quote).join(' ')}`;

/** @param {OpenStack} open */
export function stackGrants(open) {
  const grants = open.stack.spec.grants ?? [];
  const cells = grants.slice(0, ROWS_MAX).map((grant) =>
    [...cellsOf(grant), rowButtons(open.mayEdit ? actionButton(revoke(open, grant), '', grant) : '')]);
  return html`${approval(open)}${section('Grants', html`${grants.length ? table(['Grant', 'Permission', ''], cells) : ''}
    ${grants.length > ROWS_MAX ? note(`and ${count(grants.length - ROWS_MAX, 'other')}`) : ''}
    ${note(`${grants.length ? '' : 'No grants. '}A stack needs a grant to use outside resources. When you deploy, grants are added automatically
      if you have those permissions. A commit that needs more waits for approval.`)}`,
  open.mayEdit ? actionButton(add(open)) : '')}`;
}

/** What the newest commit waits for, if anything. @param {OpenStack} open */
export function approval(open) {
  const { spec, status } = open.stack;
  const needs = needsOf(open.stack).filter((need) => !spec.grants?.includes(need));
  if (!needs.length) return '';
  const commit = status?.git?.commit.slice(0, 12) ?? '';
  return section(`Commit ${commit} is waiting for approval`, table(['Required grant', 'Permission'], needs.map(cellsOf)),
    open.mayEdit ? actionButton(approve(open, commit, needs), 'primary') : '');
}

/** It grants what the user has seen, even if a newer commit needs more. @param {OpenStack} open @param {string} commit @param {string[]} needs @returns {Action} */
const approve = (open, commit, needs) => withPlan(open, {
  hasPlan: false, label: 'Approve', title: `Approve commit ${commit} of ${open.name}?`, isDangerous: reachesNodes(needs),
  body: () => html`<p>This deploys the commit. Later commits keep these grants.</p>
    <ul class="names">${needs.map((need) => html`<li><code class="long">${need}</code></li>`)}</ul>${risk(needs)}`,
  command: () => grantCommand(open, needs),
  edit: () => ({ grant: needs }),
  done: () => `Approved commit ${commit}`,
});

/** @param {OpenStack} open @returns {Action} */
function add(open) {
  const values = { kind: 'domain', value: '' };
  const grant = () => `${values.kind}=${values.value.trim() || 'VALUE'}`;
  return withPlan(open, {
    hasPlan: false, label: 'Add a grant', verb: 'Add', title: `Add a grant to ${open.name}`,
    body() {
      const [meaning, example] = KINDS.get(values.kind) ?? [];
      return html`${beside(pick('Kind', values, 'kind', [...KINDS.keys()].map((kind) => [kind]), `${meaning}.`),
        field('Value', values, 'value', { isRequired: true, isFirst: true, pattern: '.*\\S.*', example, hint: 'Use * as a wildcard.' }))}
        ${values.value && difference('', grant())}${risk([grant()])}`;
    },
    command: () => grantCommand(open, [grant()]),
    edit: () => Boolean(values.value.trim()) && { grant: [grant()] },
    done: () => `Granted ${grant()}`,
  });
}

/** @param {OpenStack} open @param {string} grant @returns {Action} */
const revoke = (open, grant) => withPlan(open, {
  hasPlan: false, label: 'Remove', title: `Remove this grant from ${open.name}?`, isDangerous: true,
  body: () => html`${difference(grant, '')}${note('You can’t remove a grant that the current version needs.')}`,
  command: () => `pontoon stack revoke ${argumentOf(open)} ${quote(grant)}`,
  edit: () => ({ revoke: [grant] }),
  done: () => `Removed ${grant}`,
});
