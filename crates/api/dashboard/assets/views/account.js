// The user's settings, and the list of keys.

import { access, signOut } from '../api/session.js';
import { html } from '../core/html.js';
import { isCatalogOnly } from '../core/route.js';
import { remember, settings } from '../core/settings.js';
import { wouldLoseWork } from '../core/unsaved.js';
import { close } from '../parts/dialog.js';
import { iconButton, tell, toggle } from '../parts/pieces.js';
import { openKeys } from './overlays.js';

/** @param {string} label @param {keyof typeof settings} name @param {string[]} values */
const setting = (label, name, values) => html`<div class="setting"><span>${label}</span>
  <div class="segments" role="group" aria-label=${label}>${values.map((value) =>
    toggle(html`<span class="capital">${value}</span>`, settings[name] === value, () => remember(name, value)))}</div></div>`;

/** @param {string} title */
const head = (title) => html`<header><h2>${title}</h2>${iconButton('close', 'Close', close)}</header>`;

function leave() {
  close();
  if (wouldLoseWork() && !confirm('Sign out, and discard what you typed?')) return;
  signOut().catch((error) => tell(`You are still signed in. ${error.message}`));
}

export function account() {
  const { session } = access;
  return html`<div class="sheet">${head(session?.user ?? 'Settings')}
    ${session && html`<p class="quiet">Signed in to manager ${session.manager}${session.groups.length ? `, in ${session.groups.join(', ')}` : ''}.</p>`}
    ${setting('Theme', 'theme', ['system', 'light', 'dark'])}
    ${setting('Rows', 'density', ['dense', 'default', 'touch'])}
    ${setting('Single-key shortcuts', 'shortcuts', ['on', 'off'])}
    <footer><button @click=${openKeys}>Keyboard</button>${session && html`<button @click=${leave}>Sign out</button>`}</footer>
  </div>`;
}

/** @type {[string[], string, boolean?][]} Keys, what they do, and whether only in the whole dashboard. */
const KEYS = [
  [['1', '2', '3', '4'], 'Now, Apps, Nodes, Catalog', true],
  [['5', '6'], 'History, Setup', true],
  [['/', 'Ctrl K'], 'Search everything'],
  [['f'], 'Filter the list'],
  [['j', 'k', '↓', '↑'], 'Next and previous row'],
  [['Enter'], 'Open the row'],
  [['l', 't', 'e', 'y'], 'Logs, terminal, events, YAML', true],
  [['Space', 'Shift ↓'], 'Select a row, select a range', true],
  [['d'], 'Deploy', true],
  [['Esc'], 'Close'],
  [['Ctrl ]'], 'Leave the terminal', true],
  [['?'], 'This list'],
];

export const keyList = () => html`<div class="sheet">${head('Keyboard')}<dl class="keys">
  ${KEYS.filter(([, , isOfCluster]) => !isOfCluster || !isCatalogOnly).map(([keys, words]) =>
    html`<dt>${keys.map((key) => html`<kbd>${key}</kbd>`)}</dt><dd>${words}</dd>`)}</dl></div>`;
