// Signing in and out.

import { asError, redraw, start } from '../core/frame.js';
import { stopAsking } from '../core/unsaved.js';
import { hasStatus, KEY_NAME, request, requestJson, sessionKey, storeKey } from './http.js';

/** @import { Departure, Issuer, Session } from './types.js' */

const PATH = '/ui/session';
const OIDC_PATH = '/ui/oidc';
/** Where the issuer sends the browser back to. */
const RETURN_PATH = '/ui/signed-in';
/** What a tab keeps while its user is at the issuer. */
const DEPARTURE_NAME = 'pontoon.departure';
/** The session to which the tab's storage belongs, and what to say after signing out. */
const OWNER_NAME = 'pontoon.session';
const FAREWELL_NAME = 'pontoon.farewell';
const RENEW_MS = 60_000;

/**
 * `offer` is the secret of a link that would replace the session. `issuer` is where users can sign in.
 * A session that has ended on the server stays here, so that its user can come back to this tab.
 * @type {{session?: Session, isSignedOut?: boolean, offer?: string, refusal?: string, error?: string,
 *   issuer?: string, issuerError?: string, farewell?: string}}
 */
export const access = { farewell: sessionStorage.getItem(FAREWELL_NAME) ?? '' };

let isStartingOver = false;

/** Drops all that this tab has loaded, typed or stored. The next user must not get any of it, so there is no confirmation. */
function startOver() {
  if (isStartingOver) return;
  isStartingOver = true;
  sessionStorage.clear();
  start(() => '');
  stopAsking();
  location.reload();
}

/** @param {Session} session @param {boolean} storesKey */
function accept(session, storesKey) {
  if (session.key && storesKey) storeKey(session.key);
  if (access.session && access.session.user !== session.user) return startOver();
  const [id] = sessionKey().split('.');
  if (sessionStorage.getItem(OWNER_NAME) !== id) sessionStorage.clear();
  sessionStorage.setItem(OWNER_NAME, id);
  Object.assign(access, { session, isSignedOut: false, error: '', issuerError: '', farewell: '' });
}

/** Only signing out removes the key. If the session ends in any other way, the tab keeps the user's work. */
function loseSession() {
  if (access.session && !sessionKey()) return startOver();
  if (!sessionKey()) sessionStorage.clear();
  Object.assign(access, { isSignedOut: true, offer: undefined });
}

/** Also gets fresh links to the other managers. @param {boolean} [storesKey] */
export async function renew(storesKey = true) {
  const key = sessionKey();
  try {
    /** @type {Session} */
    const session = await requestJson(PATH);
    // A sign-in in the meantime has the newer key.
    if (key === sessionKey()) accept(session, storesKey);
  } catch (error) {
    if (!hasStatus(error, 401)) access.error = asError(error).message;
    else if (key === sessionKey()) loseSession();
  }
  redraw();
  if (access.isSignedOut) findIssuer();
}

async function findIssuer() {
  /** @type {Issuer} */
  const { issuer } = await requestJson(OIDC_PATH).catch(() => ({}));
  Object.assign(access, { issuer });
  redraw();
}

export async function goToIssuer() {
  try {
    /** @type {Departure} */
    const { url, verifier } = await requestJson(OIDC_PATH, { method: 'POST' });
    sessionStorage.setItem(DEPARTURE_NAME, JSON.stringify({ verifier, from: location.pathname + location.search }));
    location.assign(url);
  } catch (error) {
    access.issuerError = asError(error).message;
    redraw();
  }
}

/** Finishes a sign-in that this tab has begun. Any site can lead the browser here, with any words. */
async function returnFromIssuer() {
  const { code, state, error } = Object.fromEntries(new URLSearchParams(location.search));
  const { verifier, from = '/ui/' } = JSON.parse(sessionStorage.getItem(DEPARTURE_NAME) ?? '{}');
  sessionStorage.removeItem(DEPARTURE_NAME);
  history.replaceState(null, '', from);
  dispatchEvent(new PopStateEvent('popstate'));
  try {
    if (!verifier) throw new Error('Sign-in wasn’t started in this tab.');
    if (error) throw new Error(`The identity provider refused the sign-in: ${error.slice(0, 40)}`);
    accept(await requestJson(PATH, { method: 'POST', json: { code, state, verifier } }), true);
    redraw();
  } catch (refusal) {
    access.issuerError = asError(refusal).message;
    await renew();
  }
}

/** @param {string} link */
export const secretOf = (link) => new URLSearchParams(link.split('#')[1]).get('once') ?? '';

/** The manager ends the session that this replaces. @param {string} once */
export async function useLink(once) {
  try {
    accept(await requestJson(PATH, { method: 'POST', json: { once } }), true);
    Object.assign(access, { offer: undefined, refusal: '' });
  } catch (error) {
    access.refusal = asError(error).message;
    if (!access.session) await renew();
  }
  redraw();
}

export function declineLink() {
  Object.assign(access, { offer: undefined, refusal: '' });
  redraw();
}

/**
 * Takes a link's secret out of the browser's history, and uses it. With a session the user is asked
 * first, since another site can lead the browser to a link of another user.
 */
async function signIn() {
  if (location.pathname === RETURN_PATH) return returnFromIssuer();
  const once = secretOf(location.hash);
  if (!once) return renew();
  history.replaceState(null, '', location.pathname + location.search);
  if (sessionKey()) await renew();
  if (!access.session || access.isSignedOut) return useLink(once);
  Object.assign(access, { offer: once, refusal: '' });
  redraw();
}

/** The session stays if the manager cannot be told. */
export async function signOut() {
  const { status } = await request(PATH, { method: 'DELETE', accept: [401] });
  storeKey('');
  history.replaceState(null, '', '/ui/');
  startOver();
  if (status !== 202) return;
  sessionStorage.setItem(FAREWELL_NAME, 'You are signed out on this manager. The other managers will sign you out once they have a quorum.');
}

export function keepSignedIn() {
  signIn();
  addEventListener('hashchange', signIn);
  // Another tab has signed in or out. To store a key here would make that tab do the same.
  addEventListener('storage', ({ key, newValue }) => key === KEY_NAME && (newValue ? renew(false) : access.session && startOver()));
  // A hidden tab does not keep the session alive.
  const renewInSight = () => document.hidden || renew();
  document.addEventListener('visibilitychange', renewInSight);
  setInterval(() => access.isSignedOut || renewInSight(), RENEW_MS);
}
