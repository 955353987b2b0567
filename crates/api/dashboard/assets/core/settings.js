// How this browser's user likes to read. It is remembered in the browser.

import { redraw } from './frame.js';

const STORAGE_KEY = 'pontoon.settings';
const DEFAULTS = {
  theme: 'system',
  density: matchMedia('(pointer: coarse)').matches ? 'touch' : 'default',
  /** Whether single keys are shortcuts, which gets in the way of speech input. */
  shortcuts: 'on',
  logWrap: 'on',
  logTime: 'local',
  logLines: '1000',
};

/** @returns {Partial<typeof DEFAULTS>} */
function stored() {
  try {
    return JSON.parse(localStorage.getItem(STORAGE_KEY) ?? '{}');
  } catch {
    return {};
  }
}

export const settings = { ...DEFAULTS, ...stored() };
const systemIsDark = matchMedia('(prefers-color-scheme: dark)');

export const isDark = () =>
  settings.theme === 'dark' || (settings.theme === 'system' && systemIsDark.matches);
export const rowHeight = () => ({ dense: 28, touch: 44 })[settings.density] ?? 36;

function apply() {
  Object.assign(document.documentElement.dataset, { theme: settings.theme, density: settings.density });
  redraw();
}

/** @param {keyof typeof DEFAULTS} name @param {string} value */
export function remember(name, value) {
  settings[name] = value;
  apply();
  localStorage.setItem(STORAGE_KEY, JSON.stringify({ ...stored(), [name]: value }));
}

apply();
systemIsDark.addEventListener('change', redraw);
