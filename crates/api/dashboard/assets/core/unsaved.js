// Asks before unsaved work is lost. Every text field counts without opting in, except
// for searches and for fields marked `data-kept`, whose text outlives them.

import { keep } from './frame.js';

/** @import { Params } from './route.js' */
/** @typedef {{question: string, survives: (next: Params) => boolean}} Hold */

const DISCARD = 'Discard what you typed?';
const TEXT = 'textarea, input:not([type=search], [type=checkbox], [type=radio], [role=combobox])';

/** The fields that were typed in, with their text before that. @type {Map<HTMLInputElement, {before?: string, isInDialog: boolean}>} */
const typed = new Map();
/** @type {Set<Hold>} */
const holds = new Set();
/** Each says whether there is unsaved text that no view shows. @type {Set<() => boolean>} */
export const checks = new Set();

/** A dialog keeps the text of fields that it no longer shows. @param {boolean} inDialog */
const hasText = (inDialog) => [...typed].some(([field, { before, isInDialog }]) =>
  isInDialog === inDialog && (inDialog || field.isConnected) && field.value !== before);

/** @param {boolean} inDialog */
export function forgetText(inDialog) {
  for (const [field, { isInDialog }] of typed) if (isInDialog === inDialog) typed.delete(field);
}

/**
 * While each frame calls this, the user is asked before the browser leaves the dashboard, and before
 * the address changes to parameters that `survives` refuses.
 * @param {string} question @param {Hold['survives']} [survives]
 */
export function hold(question, survives = () => true) {
  keep(`hold ${question}`, (signal) => {
    const held = { question, survives };
    holds.add(held);
    signal.addEventListener('abort', () => holds.delete(held));
    return held;
  }).survives = survives;
}

/** Whether leaving the dashboard would lose something. */
export const wouldLoseWork = () => holds.size > 0 || hasText(true) || hasText(false) || [...checks].some((check) => check());

/** @param {Event} event */
const askBeforeLeaving = (event) => wouldLoseWork() && event.preventDefault();
export const stopAsking = () => removeEventListener('beforeunload', askBeforeLeaving);

export const mayCloseDialog = () => !hasText(true) || confirm(DISCARD);

/** A dialog stays open at any address. @param {Params} next @param {boolean} isOtherView */
export function mayGoTo(next, isOtherView) {
  const question = isOtherView && hasText(false) ? DISCARD : [...holds].find((held) => !held.survives(next))?.question;
  return !question || confirm(question);
}

// A date picker sends only `input`.
for (const type of ['beforeinput', 'input']) {
  addEventListener(type, (event) => {
    const field = /** @type {HTMLInputElement} */ (event.target);
    if (typed.has(field) || !field.matches(TEXT) || field.closest('[role=search], [data-kept]')) return;
    typed.set(field, { before: type === 'input' ? undefined : field.value, isInDialog: Boolean(field.closest('dialog')) });
  }, true);
}
addEventListener('submit', (event) => /** @type {Element} */ (event.target).closest('dialog') || forgetText(false), true);
addEventListener('beforeunload', askBeforeLeaving);
