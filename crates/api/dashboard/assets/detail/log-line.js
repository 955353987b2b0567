// What stands out in a line of a log: its level, and what a search has found.

import { html } from '../core/html.js';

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

/** Matches a text as it is, in any case. @param {string} text */
export const literal = (text) => new RegExp(text.replace(/[^\w\s]/g, '\\$&'), 'gi');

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
