// The sign-in page, and the sign-in dialog that covers the dashboard when a session ends.

import { access, declineLink, goToIssuer, renew, secretOf, useLink } from '../api/session.js';
import { afterDraw, keep, loading, redraw } from '../core/frame.js';
import { html } from '../core/html.js';
import { wouldLoseWork } from '../core/unsaved.js';
import { field } from '../parts/form.js';
import { command, failure, notice } from '../parts/pieces.js';

/** @import { View } from '../core/html.js' */

export const LOGO = new URL('../icon.svg', import.meta.url).href;

/** @param {View} content */
function card(content) {
  document.title = 'Sign in · Pontoon';
  return html`<div><img src=${LOGO} alt="Pontoon">${content}<p class="quiet" role="status">${notice.text}</p></div>`;
}

function waysIn() {
  const { refusal, issuer, issuerError, farewell } = access;
  const label = `Sign in with ${issuer?.split('/')[2]}`;
  // Single sign-on navigates away from the dashboard. Another tab's sign-in counts for this one, too.
  const button = wouldLoseWork() ? html`<a class="button" href="/ui/" target="_blank">${label} in a new tab</a>`
    : html`<button class="primary" @click=${goToIssuer}>${label}</button>`;
  return html`${failure(refusal || issuerError || farewell)}${issuer && html`<div class="buttons">${button}</div>`}
    <p>${issuer ? 'Or ask' : 'Ask'} an administrator for a sign-in link. If you’re the administrator, run:</p>${command('pontoon ui')}`;
}

/** Without a session, or with a link that would replace it. */
export function door() {
  const { session, offer, isSignedOut, refusal, error } = access;
  if (!isSignedOut && !error && !offer) return loading;
  const content = session && offer
    ? html`<h1>You are signed in as ${session.user}</h1>
      <p>This link ends your session and starts a new one, possibly as a different user. Only use it if you requested it.</p>${failure(refusal)}
      <div class="buttons"><button class="primary" @click=${declineLink}>Continue as ${session.user}</button>
        <button @click=${() => useLink(offer)}>Use the link</button></div>`
    : isSignedOut ? html`<h1>${refusal ? 'This sign-in link didn’t work' : 'Sign in'}</h1>${waysIn()}`
      : html`<h1>No connection</h1>${failure(error)}<button @click=${() => renew()}>Try again</button>`;
  return html`<main class="door">${card(content)}</main>`;
}

/** It covers the dashboard, which stays drawn so that its forms keep their text. */
export function sessionEnded() {
  const values = keep('session ended', (signal) => {
    const focused = /** @type {HTMLElement | null} */ (document.activeElement);
    signal.addEventListener('abort', () => focused?.focus());
    return { link: '' };
  });
  afterDraw(() => /** @type {HTMLDialogElement | null} */ (document.querySelector('dialog.door:not([open])'))?.showModal());
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    useLink(secretOf(values.link.trim()));
  };
  return html`<dialog class="door" aria-label="Your session has ended" closedby="none" @close=${redraw}
    @keydown=${(/** @type {Event} */ event) => event.stopPropagation()}>${card(html`<h1>Your session has ended</h1>
    <p>Keep this tab open, and sign in again as <b>${access.session?.user}</b> to continue with what you typed.</p>${waysIn()}
    <form data-kept @submit=${submit}>${field('Sign-in link', values, 'link', {
      isRequired: true, pattern: '.*#once=.+', hint: 'Paste it here, or open it in another tab.',
    })}<button>Sign in</button></form>`)}</dialog>`;
}
