// The deployments of a stack: the one under way, the history, their logs, and the way back.

import { argumentOf, deploymentsOf, destructiveChangesOf, idOf, isBuilding, isUnderWay, needsOf } from '../api/stacks.js';
import { minute, seconds } from '../core/format.js';
import { afterDraw, keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkWith, route } from '../core/route.js';
import { note, rowButtons, section, table } from '../detail/frame.js';
import { withoutColours } from '../detail/log-buffer.js';
import { commitLine, commitOf } from '../parts/commit.js';
import { actionButton } from '../parts/dialog.js';
import { tick } from '../parts/form.js';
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

/** The build of the newest commit. @param {Stack} stack */
function build(stack) {
  const git = stack.status?.git;
  const isCurrent = git?.request === (stack.spec.git?.request ?? '');
  const error = isCurrent ? git.fetchError || git.buildError : '';
  const waits = needsOf(stack).length > 0 && !git?.fetchError;
  const state = isBuilding(stack) ? mark('pending', isCurrent ? 'Building' : 'Fetching')
    : waits || destructiveChangesOf(stack).length ? mark('warning', 'Waiting for approval') : error ? mark('failing', 'Failed') : mark('fine', 'Built');
  return section(isCurrent && git.commit ? `Build of commit ${git.commit.slice(0, 12)}` : 'Build',
    html`<p role="status">${state}</p>${waits ? '' : failure(error)}${isCurrent ? output('build-log', 'Build log', git.log.text) : ''}`);
}

/** Its first line is a sentence, and the rest is mostly what the app has printed. @param {string} cause */
function causeView(cause) {
  const [sentence, ...lines] = cause.split('\n');
  return html`<p class="message">${prose(sentence)}</p>${output('failure-output', 'Output before the failure', lines.join('\n'))}`;
}

/** @param {StackDeployment} deployment */
function rollout(deployment) {
  const { spec: { number, version }, status } = deployment;
  return section(`Deployment ${number}`, html`<p role="status" class="message phase">${phaseOf(deployment)}
      ${status?.progress && isUnderWay(status.phase) ? html`<span class="quiet">waiting for ${status.progress}</span>` : ''}
      ${status?.cause && route.params.tab !== 'deployments'
        ? html`<a href=${linkWith({ tab: 'deployments', number: String(number) })}>Open in Deployments</a>` : ''}</p>
    ${status?.cause ? causeView(status.cause) : ''}
    ${version.commit ? html`<p class="long">${commitLine(commitOf(version))}</p>` : ''}${status?.plan && planView(status.plan)}
    ${output('deployment-log', `Log of deployment ${number}`, status?.log.text)}`);
}

/** What is under way or has failed, for the overview. @param {OpenStack} open */
export function progress(open) {
  const { stack } = open;
  const { latest, phase, git } = stack.status ?? {};
  if (isBuilding(stack) || (stack.spec.git && git?.buildError && !needsOf(stack).length)) return build(stack);
  // What the user has watched stays in sight when it ends.
  const watched = keep(`watched ${idOf(open)}`, () => ({ number: 0 }));
  if (!latest || (phase === 'Succeeded' && watched.number !== latest)) return '';
  watched.number = latest;
  const [deployment] = deploymentsOf(open, latest).value ?? [];
  return deployment ? rollout(deployment) : '';
}

/** @param {OpenStack} open */
export function stackDeployments(open) {
  const { value: all, error } = deploymentsOf(open);
  if (!all) return awaited(error);
  const { spec, status } = open.stack;
  const chosen = all.find((its) => String(its.spec.number) === route.params.number) ?? all[0];
  const cells = all.map((deployment) => {
    const { number, user, rollbackTo, version } = deployment.spec;
    const mayReturn = open.mayEdit && deployment.status?.phase === 'Succeeded' && !version.stopped && number !== status?.latest;
    const remarks = [
      version.stopped ? 'stopped' : Object.keys(version.controls?.adjustment ?? {})[0] ?? (rollbackTo && `rollback to ${rollbackTo}`), commitLine(commitOf(version)),
      deployment.status?.plan && summaryOf(deployment.status.plan)].filter(Boolean);
    return [
      html`<a class="number" href=${linkWith({ number: String(number) })} aria-label="Deployment ${number}" aria-current=${deployment === chosen ? 'true' : undefined}>#${number}</a>
        ${number === status?.current ? html`<span class="tag">${version.stopped ? 'current' : 'running'}</span>` : ''}`,
      html`${phaseOf(deployment)}${remarks.map((remark) => html`<small class="long">${remark}</small>`)}`,
      minute(seconds(deployment.metadata.creationTimestamp)), html`<span class="long">${user}</span>`,
      rowButtons(mayReturn ? actionButton(rollBack(open, number), '', `to ${number}`) : '')];
  });
  return html`${approval(open)}${spec.git ? build(open.stack) : ''}${chosen && rollout(chosen)}
    ${section('History', all.length ? table(['Number', 'Result', 'Started', 'By', ''], cells) : note('No deployments yet.'))}`;
}

/** The plan says what happens to each variable. @param {OpenStack} open @param {number} number @returns {Action} */
function rollBack(open, number) {
  const { git, version } = open.stack.spec;
  const values = { exact: '' };
  return withPlan(open, {
    label: 'Roll back', title: `Roll back ${open.name} to deployment ${number}`, isWide: true,
    body: () => html`<p>This ${version.stopped ? 'starts the stack with' : 'restores'} the files and images from that deployment${git ? ', until the next commit' : ''}.
      Volume data isn’t changed. The plan shows what happens to environment variables and domains.</p>
      ${tick('Also restore all its variables and domains', values, 'exact')}`,
    command: () => `pontoon rollback ${argumentOf(open)} --to ${number}${values.exact && ' --exact'}`,
    edit: () => ({ rollBack: { to: number, exact: Boolean(values.exact) } }),
    done: () => `Rolling back to deployment ${number}`,
  });
}
