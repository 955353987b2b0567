// Starts the dashboard, and gives it its keys.

import { keepSignedIn } from './api/session.js';
import { focusSoon, start } from './core/frame.js';
import { CLOSED, go, isCatalogOnly, linkTo, linkWith, opened } from './core/route.js';
import { settings } from './core/settings.js';
import { hasDialog } from './parts/dialog.js';
import { page, VIEWS } from './shell.js';
import { openKeys, openSearch } from './views/overlays.js';

/** @param {string} tab */
const showTab = (tab) => () => opened() && go(linkWith({ tab }));

/** @type {Record<string, () => unknown>} */
const KEYS = {
  '/': openSearch,
  '?': openKeys,
  f: () => focusSoon('#filter'),
  j: () => focusSoon('#view .grid'),
  k: () => focusSoon('#view .grid'),
  d: () => document.getElementById('deploy')?.click(),
  l: showTab('logs'),
  t: showTab('terminal'),
  e: showTab('events'),
  y: showTab('yaml'),
  ...Object.fromEntries(Object.keys(VIEWS).map((view, at) => [at + 1, () => isCatalogOnly || go(linkTo(view))])),
};

/** @param {KeyboardEvent} event */
function commandFor({ key, target, ctrlKey, metaKey, altKey }) {
  const element = /** @type {Element} */ (target);
  if (hasDialog() || altKey) return undefined;
  if (ctrlKey || metaKey) return key === 'k' ? openSearch : undefined;
  if (element.id === 'filter' && ['ArrowDown', 'Enter'].includes(key)) return KEYS.j;
  if (element.matches('input:not([type=checkbox]), textarea, select')) return undefined;
  if (key === 'Escape') return () => opened() && go(linkWith(CLOSED));
  return settings.shortcuts === 'on' ? KEYS[key] : undefined;
}

addEventListener('keydown', (event) => {
  const command = commandFor(event);
  if (!command) return;
  event.preventDefault();
  command();
});

if (!isCatalogOnly) keepSignedIn();
start(page);
