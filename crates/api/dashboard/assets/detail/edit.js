// Saves changes to Kubernetes objects. The manager merges each with the newest version, and returns
// the changes for a review if they would replace someone else's (`api/kube/src/edit.rs`).

import { Refusal, request, textOf } from '../api/http.js';
import { pathOf } from '../api/kube.js';
import { asError, load, redraw } from '../core/frame.js';
import { html } from '../core/html.js';
import { ask } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { awaited, caution } from '../parts/pieces.js';

/** @import { View } from '../core/html.js' */
/** @import { Ref } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Draft } from '../parts/editor.js' */
/** `base` is the object that the user started from. @typedef {{base?: object | string, change: {yaml: string} | {form: object}}} Edit */
/** @typedef {{changes: {path: string, before?: string, after?: string, isConflict: boolean}[], digest: string, warning?: string}} Review */
/**
 * @typedef {object} EditOptions
 * @property {() => Edit} edit
 * @property {() => string} done Runs after the write, and says what has happened.
 * @property {() => View} [preview] Shows the change until the manager asks for a review.
 * @property {boolean} [needsReview] Whether the dialog starts with a review.
 * @property {boolean} [hidesValues]
 * @typedef {Omit<Action, 'run'> & EditOptions} EditForm
 */

const CHANGES_MAX = 200;
const DAY_MS = 86_400_000;

/** @param {Ref} ref @param {Edit} edit @param {{isDryRun?: boolean, reviewed?: string}} options @returns {Promise<Review>} */
async function send(ref, { base, change }, { isDryRun, reviewed }) {
  const response = await request(`${pathOf(ref)}?fieldManager=pontoon-ui${isDryRun ? '&dryRun=All' : ''}`, {
    method: 'PATCH', headers: { 'Content-Type': 'application/vnd.pontoon.edit+json' }, accept: [409], isRead: isDryRun,
    json: { base: typeof base === 'object' ? JSON.stringify(base) : base, change, reviewed },
  });
  const body = JSON.parse(await textOf(response));
  if (!body.changes) throw new Refusal(response.status, body.message);
  return { ...body, warning: response.headers.get('Warning')?.replace(/299 - "((?:[^"\\]|\\.)*)"/g, (_, text) => text.replace(/\\(.)/g, '$1')) };
}

/** @param {Review} review @param {boolean} [hidesValues] */
function reviewView({ changes, warning }, hidesValues) {
  const shown = (/** @type {string} */ text = '') => (hidesValues && text ? '••••••••' : text);
  const conflictsFirst = changes.toSorted((a, b) => Number(b.isConflict) - Number(a.isConflict));
  return html`${caution(warning)}
    ${conflictsFirst.slice(0, CHANGES_MAX).map(({ path, before, after, isConflict }) => html`<div><p class="label"><code>${path}</code></p>
      ${isConflict ? caution('Someone else changed this too. Your change replaces theirs') : ''}
      ${difference(shown(before), shown(after))}</div>`)}
    ${changes.length > CHANGES_MAX ? html`<p class="note">And ${changes.length - CHANGES_MAX} more changes.</p>` : ''}
    ${changes.length ? '' : html`<p class="note">No changes.</p>`}`;
}

/** @param {Ref} ref @param {EditForm} form @param {Review} [first] @returns {Action} */
export function editAction(ref, { edit, done, preview, needsReview, hidesValues, ...action }, first) {
  const input = () => JSON.stringify(edit().change);
  let asked = first && { review: first, input: input() };
  /** A review only holds for the input that it was made for. */
  const review = () => (asked?.input === input() ? asked.review : undefined);
  function changes() {
    if (needsReview && !asked) {
      const { value, error } = load(`review ${input()}`, () => send(ref, edit(), { isDryRun: true }), DAY_MS);
      if (!value) return awaited(error);
      asked = { review: value, input: input() };
    }
    const shown = review();
    return shown ? reviewView(shown, hidesValues) : preview?.();
  }
  return {
    ...action,
    body: () => html`${action.body?.()}${changes()}`,
    isBlocked: () => Boolean(needsReview) && !asked,
    async run() {
      const sent = input();
      const answer = await send(ref, edit(), { reviewed: review()?.digest });
      if (!answer.changes.length) return answer.warning ? `${done()}. Warning: ${answer.warning}` : done();
      asked = { review: answer, input: sent };
      throw new Error(`Not saved yet. Review the changes above, then press ${action.verb ?? action.label} again.`);
    },
  };
}

/** Checks the text of an editor, and opens its review. @param {Ref} ref @param {Draft} draft @param {EditForm} form */
export async function reviewDraft(ref, draft, form) {
  // The user can keep typing until the dialog opens.
  const edit = form.edit();
  const { text } = draft;
  try {
    const review = await send(ref, edit, { isDryRun: true });
    draft.error = undefined;
    const isDangerous = review.changes.some((change) => change.isConflict);
    if (text === draft.text) ask(editAction(ref, { ...form, edit: () => edit, isWide: true, isDangerous }, review));
  } catch (error) {
    draft.error = asError(error);
  }
  redraw();
}
