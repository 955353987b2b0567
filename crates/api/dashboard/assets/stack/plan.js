// The plan of a deployment: in the history, and in a form, where the user confirms each destructive change.

import { plannedBy } from '../api/stacks.js';
import { keep, load, loading, pause } from '../core/frame.js';
import { current, html } from '../core/html.js';
import { mark } from '../parts/icons.js';
import { prose } from '../parts/pieces.js';

/** @import { DeploymentPlan, DestructiveChange, PlannedChange, Stack, WriteOptions } from '../api/stacks.js' */

const TYPING_MS = 300;
const REFRESH_MS = 30_000;
const SUMMARY_CHANGES_MAX = 3;

/** @param {PlannedChange} change */
const changeLine = ({ action, kind, name, detail, gap }) => html`<li class=${action}><span>${action}</span>
  <span>${kind} <b>${name}</b> <small>${detail}</small> ${gap ? mark('warning', 'with downtime') : ''}</span></li>`;

/** @param {DeploymentPlan} plan */
export const planView = ({ files, changes }) => html`<ul class="planned long" aria-label="Plan">
  ${files.length ? html`<li class="keep"><span>read</span> <span>${files.join(', ')}</span></li>` : ''}
  ${changes.map(changeLine)}
  ${changes.every(({ action }) => action === 'keep') ? html`<li class="keep"><span>change</span> <span>nothing</span></li>` : ''}</ul>`;

/** One line for the history. Services come last, since most other changes replace one. @param {DeploymentPlan} plan */
export function summaryOf({ changes }) {
  const words = changes.filter(({ action, kind }) => action !== 'keep' && kind !== 'source' && kind !== 'copy')
    .sort((a, b) => Number(a.kind === 'service') - Number(b.kind === 'service')).map(({ action, name }) => `${action} ${name}`);
  const others = words.splice(SUMMARY_CHANGES_MAX).length;
  return [...words, ...(others ? [`and ${others} more`] : [])].join(', ');
}

/** The browser does not submit a form until each box is ticked. @param {DestructiveChange[]} changes @param {Set<string>} accepted */
export const consentFields = (changes, accepted) => changes.map(({ id, message, isConflict }) => {
  const flip = () => accepted.delete(id) || accepted.add(id);
  return html`<div class="caution" role="group" aria-label=${id}><p>${prose(message)}</p>
    ${isConflict ? mark('failing', 'This cannot be deployed.')
    : html`<label class="tick"><input type="checkbox" required .checked=${current(accepted.has(id))} @input=${flip}>Deploy it anyway</label>`}</div>`;
});

/**
 * A write of a stack that a form is about to make. Call it only while drawing.
 * @param {(options: WriteOptions) => Promise<Stack>} write
 * @param {unknown} inputs A change of these asks for a new plan, and for new consent. While they are `false`, the form is incomplete.
 */
export function propose(write, inputs) {
  const key = JSON.stringify(inputs);
  const accepted = keep(`accepted ${key}`, () => /** @type {Set<string>} */ (new Set()));
  const { value: plan, error, reload } = load(`plan ${key}`, async (signal) => {
    await pause(TYPING_MS, signal);
    return signal.aborted || inputs === false ? null : plannedBy(await write({ isDryRun: true }));
  }, REFRESH_MS);

  const content = inputs === false ? html`<p class="note">Fill in the form to see the plan.</p>`
    : error ? html`<p class="note">${prose(error.message)}</p>`
      : plan === undefined ? loading : plan ? planView(plan) : html`<p class="note">The cluster has no plan for this yet.</p>`;
  return {
    view: html`${consentFields(plan?.harms ?? [], accepted)}<div><p class="label">Plan</p><div class="proposal">${content}</div></div>`,
    run: () => write({ accepted: [...accepted] }).catch((refusal) => {
      // The cause may be a destructive change that is newer than the plan.
      reload();
      throw refusal;
    }),
  };
}
