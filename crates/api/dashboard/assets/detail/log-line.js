// What stands out in a line of a log: its level, and what a search has found.

import { asError } from '../core/frame.js';
import { html } from '../core/html.js';
import { route, set } from '../core/route.js';
import { toggle } from '../parts/pieces.js';

/** A level in capitals, as a field, in brackets, or at the start. In lower case, prose has these words, too. @param {string} words */
const level = (words) => [
  new RegExp(`\\b(${words})\\b`),
  new RegExp(`(\\b(level|severity|lvl)"?[=:] ?"?(${words})\\b)|\\[(${words})\\]|^(${words}):`, 'i'),
];
const [ERROR, WARNING] = [level('ERROR|FATAL|PANIC|CRITICAL|CRIT|EMERG|SEVERE'), level('WARNING|WARN')];

/** The level that comes first counts. @param {string} text @returns {'failing' | 'warning' | undefined} */
export function levelOf(text) {
  const start = text.slice(0, 200);
  const [error, warning] = [ERROR, WARNING].map((patterns) => Math.min(...patterns.map((its) => its.exec(start)?.index ?? Infinity)));
  return error < warning ? 'failing' : warning < Infinity ? 'warning' : undefined;
}

/** What a search matches, in any case: its text as it is, unless the switch is on. @param {string} text @returns {{pattern?: RegExp, error?: Error}} */
export function patternOf(text) {
  try {
    return text ? { pattern: new RegExp(route.params.regex ? text : text.replace(/[^\w\s]/g, '\\$&'), 'gi') } : {};
  } catch (error) {
    return { error: asError(error) };
  }
}

/** @param {() => import('../core/route.js').Params} more What else changes in the address. */
export const regexSwitch = (more) => toggle(html`<span title="Treat the text as a regular expression">Regex</span>`,
  Boolean(route.params.regex), (isOn) => set({ ...more(), regex: isOn ? '1' : '' }));

/** @param {string} text @param {RegExp} [pattern] */
export function marked(text, pattern) {
  if (!pattern) return text;
  const parts = [];
  let end = 0;
  for (const { 0: match, index } of text.matchAll(pattern)) {
    if (parts.length > 20) break;
    if (!match) continue;
    parts.push(text.slice(end, index), html`<mark>${match}</mark>`);
    end = index + match.length;
  }
  return [...parts, text.slice(end)];
}
