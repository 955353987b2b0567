// The deployments of a stack: the one under way, the history, their logs, and the way back.

import { argumentOf, deployChange, deploymentsOf, destructiveChangesOf, idOf, isBuilding, isUnderWay, needsOf } from '../api/stacks.js';
import { minute, seconds } from '../core/format.js';
import { afterDraw, keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkWith, route } from '../core/route.js';
import { note, rowButtons, section, table } from '../detail/frame.js';
import { withoutColours } from '../detail/log-buffer.js';
import { commitLine, commitOf } from '../parts/commit.js';
import { actionButton } from '../parts/dialog.js';
import { mark } from '../parts/icons.js';
import { awaited, failure, prose } from '../parts/pieces.js';
import { withPlan } from './change.js';
import { approval } from './grants.js';
import { planView, summaryOf } from './plan.js';

/** @import { Stack, StackDeployment } from '../api/stacks.js' */
/** @import { State } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { OpenStack } from './change.js' */

/** @type {Record<string, [State, string]>} */
const PHASES = {
  Preparing: ['pending', 'Preparing'],
  RollingOut: ['pending', 'Rolling out'],
  RollingBack: ['warning', 'Failed, rolling back'],
  Succeeded: ['fine', 'Succeeded'],
  RolledBack: ['failing', 'Failed, rolled back'],
  Failed: ['failing', 'Failed'],
  Superseded: ['unknown', 'Replaced by a newer one'],
};

/** @param {StackDeployment} deployment */
const phaseOf = ({ status }) => mark(...(PHASES[status?.phase ?? 'Preparing'] ?? ['unknown', 'Unknown']));

/** A log that stays at its end, unless the user has scrolled up. @param {string} id @param {string} label @param {string} [text] */
function output(id, label, text) {
  if (!text) return '';
  const state = keep(`output ${id}`, () => ({ follows: true }));
  const onScroll = (/** @type {Event} */ event) => {
    const { scrollHeight, scrollTop, clientHeight } = /** @type {Element} */ (event.target);
    state.follows = scrollHeight - scrollTop - clientHeight < 8;
  };
  if (state.follows) afterDraw(() => document.getElementById(id)?.scrollTo({ top: 1e9 }));
  return html`<pre id=${id} class="output" role="log" aria-live="off" aria-label=${label} tabindex="0"
    @scroll=${onScroll}>${withoutColours(text).replace(/\r/g, '').trimEnd()}</pre>`;
}

/** The build of the newest commit. @param {Stack} stack @param {boolean} withCause */
function build(stack, withCause) {
  const git = stack.status?.git;
  const isCurrent = git?.request === (stack.spec.git?.request ?? '');
  const error = isCurrent ? git.fetchError || git.buildError : '';
  const waits = needsOf(stack).length > 0 && !git?.fetchError;
  const state = isBuilding(stack) ? mark('pending', isCurrent ? 'Building' : 'Fetching')
    : waits || destructiveChangesOf(stack).length ? mark('warning', 'Waiting for approval') : error ? mark('failing', 'Failed') : mark('fine', 'Built');
  return section(isCurrent && git.commit ? `Build of commit ${git.commit.slice(0, 12)}` : 'Build',
    html`<p role="status">${state}</p>${withCause && !waits ? failure(error) : ''}${isCurrent ? output('build-log', 'Build log', git.log.text) : ''}`);
}

/** @param {StackDeployment} deployment @param {boolean} withCause */
function rollout(deployment, withCause) {
  const { spec: { number, version }, status } = deployment;
  return section(`Deployment ${number}`, html`<p role="status" class="message phase">${phaseOf(deployment)}
      ${status?.progress && isUnderWay(status.phase) ? html`<span class="quiet">waiting for ${status.progress}</span>` : ''}</p>
    ${withCause && status?.cause ? html`<p class="message">${prose(status.cause)}</p>` : ''}
    ${version.commit ? html`<p class="long">${commitLine(commitOf(version))}</p>` : ''}${status?.plan && planView(status.plan)}
    ${output('deployment-log', `Log of deployment ${number}`, status?.log.text)}`);
}

/** What is under way or has failed, for the overview. @param {OpenStack} open @param {boolean} withCause */
export function progress(open, withCause) {
  const { stack } = open;
  const { latest, phase, git } = stack.status ?? {};
  if (isBuilding(stack) || (stack.spec.git && git?.buildError && !needsOf(stack).length)) return build(stack, withCause);
  // What the user has watched stays in sight when it ends.
  const watched = keep(`watched ${idOf(open)}`, () => ({ number: 0 }));
  if (!latest || (phase === 'Succeeded' && watched.number !== latest)) return '';
  watched.number = latest;
  const [deployment] = deploymentsOf(open, latest).value ?? [];
  return deployment ? rollout(deployment, withCause) : '';
}

/** @param {OpenStack} open */
export function stackDeployments(open) {
  const { value: all, error } = deploymentsOf(open);
  if (!all) return awaited(error);
  const { spec, status } = open.stack;
  const chosen = all.find((its) => String(its.spec.number) === route.params.number) ?? all[0];
  const cells = all.map((deployment) => {
    const { number, user, rollbackTo, version } = deployment.spec;
    const mayReturn = open.mayEdit && deployment.status?.phase === 'Succeeded' && number !== status?.latest;
    const remarks = [
      version.stopped ? 'stopped' : Object.keys(version.controls?.adjustment ?? {})[0] ?? (rollbackTo && `rollback to ${rollbackTo}`), commitLine(commitOf(version)),
      deployment.status?.plan && summaryOf(deployment.status.plan)].filter(Boolean);
    return [
      html`<a class="number" href=${linkWith({ number: String(number) })} aria-label="Deployment ${number}" aria-current=${deployment === chosen ? 'true' : undefined}>#${number}</a>
        ${number === status?.current ? html`<span class="tag">${version.stopped ? 'current' : 'running'}</span>` : ''}`,
      html`${phaseOf(deployment)}${remarks.map((remark) => html`<small class="long">${remark}</small>`)}`,
      minute(seconds(deployment.metadata.creationTimestamp)), html`<span class="long">${user}</span>`,
      rowButtons(mayReturn ? actionButton(rollBack(open, deployment), '', `to ${number}`) : '')];
  });
  return html`${approval(open)}${spec.git ? build(open.stack, true) : ''}${chosen && rollout(chosen, true)}
    ${section('History', all.length ? table(['Number', 'Result', 'Started', 'By', ''], cells) : note('No deployments yet.'))}`;
}

/** @param {OpenStack} open @param {StackDeployment} target @returns {Action} */
const rollBack = (open, { spec: { number, version } }) => withPlan(open, {
  label: 'Roll back', title: `Roll back ${open.name} to deployment ${number}`, isWide: true,
  body: () => html`<p>This restores the files and images from that deployment${open.stack.spec.git ? ', until the next commit' : ''}.
    Domains and volume data aren’t changed.</p>`,
  command: () => `pontoon rollback ${argumentOf(open)} --to ${number}`,
  write: (options) => deployChange(open, (spec) => Object.assign(spec, { version, rollbackTo: number }), options),
  done: () => `Rolling back to deployment ${number}`,
});
