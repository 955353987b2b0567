// The one dialog, and the buttons that change the cluster: each asks first, and shows its command.

import { consul } from '../api/consul.js';
import { canWrite, link } from '../api/live.js';
import { afterDraw, asError, redraw } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { forgetText, mayCloseDialog } from '../core/unsaved.js';
import { command, failure, tell } from './pieces.js';

/** @import { View } from '../core/html.js' */
/** What the user has to read or copy. It stays until it is closed. @typedef {{title: string, view: View}} Outcome */
/**
 * @typedef {object} Action
 * @property {string} label Of its buttons.
 * @property {string} title
 * @property {() => string} command The command that does the same.
 * @property {(report: (step: string) => void) => Promise<string | Outcome>} run Returns what has happened.
 * @property {string} [verb] Of the dialog's button, if that differs.
 * @property {() => View} [body]
 * @property {() => boolean} [isBlocked] Whether it can't be confirmed yet. It's called after `body`.
 * @property {boolean} [isDangerous]
 * @property {boolean} [isWide]
 */

/** @type {{label: string, style: string, view: () => View, number: number, hasFocused?: boolean} | undefined} */
let shown;
let dialogs = 0;

const element = () => document.querySelector('dialog');
export const hasDialog = () => Boolean(shown);
export const isWritable = () => canWrite() && !consul.lostAt;
/** A dialog covers the banner that says so. */
const whyReadOnly = () => (link.cluster?.noQuorum ? 'You can’t make changes until the managers have a quorum again.' : 'Disconnected. Trying again.');

/** @param {string} label @param {() => View} view @param {string} [style] */
export function show(label, view, style = '') {
  close();
  shown = { label, view, style, number: (dialogs += 1) };
  redraw();
}

export function close() {
  shown = undefined;
  forgetText(true);
  // This gives the focus back.
  element()?.close();
  redraw();
}

export function dialog() {
  if (!shown) return '';
  const { label, view, style, number } = shown;
  afterDraw(() => {
    if (!element()?.open) element()?.showModal();
    // A field that has waited for its data gets the focus late.
    const first = /** @type {HTMLElement | null} */ (document.querySelector('dialog [autofocus]'));
    if (shown?.number !== number || !first || shown.hasFocused) return;
    shown.hasFocused = true;
    first.focus();
  });
  // A browser lets a page refuse only the first Esc. After the second, the next frame opens the dialog again.
  const dismiss = (/** @type {Event} */ event) => {
    if (shown?.number !== number || (event.type === 'cancel' && !event.cancelable)) return;
    event.preventDefault();
    (mayCloseDialog() ? close : redraw)();
  };
  return keyed(String(number), html`<dialog class=${style} aria-label=${label} @cancel=${dismiss} @close=${dismiss}
    closedby=${style === 'search' ? 'any' : undefined}>${view()}</dialog>`);
}

// The second click of a double click would repeat the action, or press whatever the first has put
// under the pointer, such as Deploy in place of Check. So would an Enter that is held down.
addEventListener('click', (event) => {
  const button = /** @type {Element} */ (event.target).closest('button:not([aria-pressed], [role=columnheader] *)');
  if (event.detail < 2 || !button) return;
  event.preventDefault();
  event.stopPropagation();
}, true);
addEventListener('keydown', (event) => {
  if (event.repeat && event.key === 'Enter' && !(event.target instanceof HTMLTextAreaElement)) event.preventDefault();
}, true);

/** @param {string} line */
export const inShell = (line) => html`<div><p class="label">Equivalent command</p>${command(line)}</div>`;

/** @param {Outcome} outcome */
const showOutcome = ({ title, view }) => show(title, () => html`<div class="sheet"><h2>${title}</h2>${view}
  <footer><button class="primary" @click=${close}>Done</button></footer></div>`);

/** Enter alone never does what is dangerous: the focus begins on Cancel. @param {Action} action */
export function ask(action) {
  /** @type {{isBusy?: boolean, step?: string, error?: Error}} */
  const state = {};
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (state.isBusy) return;
    const asked = shown;
    Object.assign(state, { isBusy: true, error: undefined });
    redraw();
    try {
      const outcome = await action.run((step) => {
        state.step = step;
        redraw();
      });
      if (typeof outcome !== 'string') return showOutcome(outcome);
      tell(outcome);
      if (shown === asked) close();
    } catch (error) {
      Object.assign(state, { isBusy: false, step: '', error: asError(error) });
      if (shown !== asked) tell(asError(error).message);
      redraw();
    }
  };
  show(action.title, () => html`<form @submit=${submit} @input=${redraw}>
    <h2>${action.title}</h2>
    ${action.body?.()}
    ${inShell(action.command())}
    <footer>${failure(state.error)}<small role="status">${state.step || (isWritable() ? '' : whyReadOnly())}</small>
      <button type="button" ?autofocus=${action.isDangerous} @click=${close}>${state.step ? 'Hide' : 'Cancel'}</button>
      <button class=${action.isDangerous ? 'danger' : 'primary'} aria-busy=${Boolean(state.isBusy)}
        ?disabled=${!isWritable() || action.isBlocked?.()}>${action.verb ?? action.label}</button>
    </footer>
  </form>`, action.isWide ? 'wide' : '');
}

/** @param {Action} action @param {string} [style] @param {string} [subject] Tells the buttons of a table's rows apart. */
export const actionButton = (action, style = '', subject) => html`<button type="button" class=${style} aria-label=${subject && `${action.label} ${subject}`}
  title=${action.command()} ?disabled=${!isWritable()} @click=${() => ask(action)}>${action.label}</button>`;
