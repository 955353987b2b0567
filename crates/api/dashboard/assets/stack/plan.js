// The plan of a deployment: in the history, and in a form, where the user confirms each destructive change.

import { hasStatus } from '../api/http.js';
import { randomText } from '../api/stacks.js';
import { asError, keep, loading, pause, redraw } from '../core/frame.js';
import { current, html } from '../core/html.js';
import { difference } from '../parts/editor.js';
import { mark } from '../parts/icons.js';
import { caution, prose } from '../parts/pieces.js';

/** @import { DeploymentPlan, DestructiveChange, PlannedChange, Review, WriteOptions } from '../api/stacks.js' */

const TYPING_MS = 300;
const SUMMARY_CHANGES_MAX = 3;

/** @param {PlannedChange} change */
const changeLine = ({ action, kind, name, detail, gap }) => html`<li class=${action}><span>${action}</span>
  <span>${kind} <b>${name}</b> <small>${detail}</small> ${gap ? mark('warning', 'with downtime') : ''}</span></li>`;

/** @param {DeploymentPlan} plan */
export const planView = ({ files, changes, grants = [] }) => html`<ul class="planned long" aria-label="Plan">
  ${files.length ? html`<li class="keep"><span>read</span> <span>${files.join(', ')}</span></li>` : ''}
  ${changes.map(changeLine)}${grants.map((name) => changeLine({ action: 'add', kind: 'grant', name, detail: '', gap: false }))}
  ${changes.every(({ action }) => action === 'keep') ? html`<li class="keep"><span>change</span> <span>nothing</span></li>` : ''}</ul>`;

/** One line for the history. Services come last, since most other changes replace one. @param {DeploymentPlan} plan */
export function summaryOf({ changes }) {
  const words = changes.filter(({ action, kind }) => action !== 'keep' && kind !== 'source' && kind !== 'copy')
    .sort((a, b) => Number(a.kind === 'service') - Number(b.kind === 'service')).map(({ action, name }) => `${action} ${name}`);
  const others = words.splice(SUMMARY_CHANGES_MAX).length;
  return [...words, ...(others ? [`and ${others} more`] : [])].join(', ');
}

/** The browser does not submit a form until each box is ticked. @param {DestructiveChange[]} changes @param {Set<string>} accepted */
const consentFields = (changes, accepted) => changes.map(({ id, message, isConflict }) => {
  const flip = () => accepted.delete(id) || accepted.add(id);
  return html`<div class="caution" role="group" aria-label=${id}><p>${prose(message)}</p>
    ${isConflict ? mark('failing', 'This cannot be deployed.')
    : html`<label class="tick"><input type="checkbox" required .checked=${current(accepted.has(id))} @input=${flip}>Deploy it anyway</label>`}</div>`;
});

/** The warnings repeat the questions, which are shown above the plan. @param {DeploymentPlan} plan */
const warningsOf = ({ warnings = [], questions = [] }) => warnings.filter((text) => !questions.includes(text));

/** What the user must have had the chance to read. @param {Review} review @param {Set<string>} accepted */
const remarksOf = ({ plan, files = [], notes = [], harms = [] }, accepted) => [
  ...files.map(({ path, before, after }) => html`<div><p class="label">${path}</p>${difference(before, after)}</div>`),
  ...[...notes, ...plan?.questions ?? []].map(caution), ...consentFields([...plan?.harms ?? [], ...harms], accepted)];

/** @template {Review} R */
class Proposal {
  request = randomText();
  /** @type {Set<string>} */
  accepted = new Set();
  /** @type {{review?: R, error?: Error}} */
  result = {};
  /** @type {Promise<void> | undefined} */
  #checking;

  /** @param {(options: WriteOptions) => Promise<R>} send */
  constructor(send) {
    this.send = send;
  }

  check() {
    return (this.#checking ??= this.send({ request: this.request }).then((review) => ({ review }), (error) => ({ error: asError(error) })).then((result) => {
      [this.result, this.#checking] = [result, undefined];
      this.accepted.clear();
      redraw();
    }));
  }

  async run() {
    const wasShown = Boolean(this.result.review);
    if (!wasShown) await this.check();
    const { review, error } = this.result;
    if (!review) throw error;
    if (!wasShown && remarksOf(review, this.accepted).length) throw new Error('Review the change above, then confirm again.');
    return this.send({ request: this.request, reviewed: review.digest, accepted: [...this.accepted] }).catch(async (refusal) => {
      // After any other error, the write may have happened, and must be repeated as it was.
      if (hasStatus(refusal, 409)) await this.check();
      throw refusal;
    });
  }
}

/**
 * A write of a stack that a form is about to make. Its review never changes unnoticed: the manager refuses one that is outdated.
 * @template {Review} R @param {(options: WriteOptions) => Promise<R>} send
 * @param {unknown} input When it changes, the user has to review and confirm again. While it is `false`, the form is incomplete.
 */
export function propose(send, input, hasPlan = true) {
  const proposal = keep(`proposal ${JSON.stringify(input)}`, (signal) => {
    const created = new Proposal(send);
    pause(TYPING_MS, signal).then(() => {
      if (!signal.aborted && input !== false && !created.result.review) created.check();
    });
    return created;
  });
  const { review, error } = proposal.result;
  const content = input === false ? html`<p class="note">Fill in the form to see the plan.</p>`
    : error ? html`<p class="note">${prose(error.message)}</p>`
      : !review ? loading : review.plan ? html`${planView(review.plan)}${warningsOf(review.plan).map(caution)}`
        : html`<p class="note">The plan is created after the build.</p>`;
  return {
    review,
    view: html`${review ? remarksOf(review, proposal.accepted) : ''}${hasPlan ? html`<div><p class="label">Plan</p><div class="proposal">${content}</div></div>` : ''}`,
    run: () => proposal.run(),
  };
}
