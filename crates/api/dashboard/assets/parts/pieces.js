// Small pieces that several views share.

import { age, date, percent } from '../core/format.js';
import { loading, redraw } from '../core/frame.js';
import { current, cut, html, valueOf } from '../core/html.js';
import { linkOpen } from '../core/route.js';
import { icon, mark } from './icons.js';

/** @import { View } from '../core/html.js' */
/** @import { Amount, Ref } from '../api/types.js' */

export const notice = { text: '', timer: 0 };

/** Says for a moment that something has happened. @param {string} text */
export function tell(text) {
  clearTimeout(notice.timer);
  Object.assign(notice, { text, timer: text && setTimeout(() => tell(''), 4000) });
  redraw();
}

/** @param {string} text */
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
    tell('Copied');
  } catch {
    tell('The browser does not allow copying here. Select the text instead.');
  }
}

/** @param {Parameters<typeof icon>[0]} name @param {string} label @param {() => void} press */
export const iconButton = (name, label, press) =>
  html`<button type="button" class="plain square" aria-label=${label} title=${label} @click=${press}>${icon(name)}</button>`;

/** A command to copy. @param {string} text */
export const command = (text) =>
  html`<div class="command"><code>${text}</code>${iconButton('copy', 'Copy the command', () => copy(text))}</div>`;

/** A link or a password to copy. @param {string} text @param {string} noun */
export const copyable = (text, noun) =>
  html`<div class="command value"><code>${text}</code>${iconButton('copy', `Copy the ${noun}`, () => copy(text))}</div>`;

/** Saves a text as a file. @param {string} download Its name. @param {string[]} parts */
export function saveFile(download, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: 'text/plain' }));
  Object.assign(document.createElement('a'), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** @param {string} title @param {View} text @param {View[]} steps */
export const empty = (title, text, ...steps) =>
  html`<div class="empty"><h2>${title}</h2><p>${text}</p>${steps}</div>`;

/** A message, with what it has in backquotes as code. @param {string} text */
export const prose = (text) => cut(text, 20_000).split(/`([^`\n]+)`/).map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** @param {Error | string | undefined} error */
export const failure = (error) => (error
  ? html`<p class="error" role="alert">${icon('failing')}<span>${prose(typeof error === 'string' ? error : error.message)}</span></p>`
  : '');

/** A warning, such as the manager's, as a sentence. @param {string | null | undefined} text */
export const caution = (text) =>
  (text ? html`<p class="long">${mark('warning', prose(`${text[0].toUpperCase()}${text.slice(1)}.`))}</p>` : '');

/** @param {number | undefined} at @param {string} [suffix] */
export const ago = (at, suffix = '') => (at ? html`<span title=${date(at)}>${age(at)}${suffix}</span>` : '');

/** For what `load` has not read: why, or that it still tries. @param {Error | string | undefined} error */
export const awaited = (error) => failure(error) || loading;

export const none = html`<span class="quiet">–</span>`;

/** @param {Ref} ref */
export const refLink = (ref) => html`<a href=${linkOpen(ref)}>${nameOf(ref)}</a>`;

/** Only a web address without a wildcard is a link. @param {string} url @param {string} [text] */
export const urlLink = (url, text = url) =>
  (/^https?:\/\/[^*]+$/.test(url) ? html`<a href=${url} target="_blank" rel="noreferrer">${text}</a>` : text);

/** @param {string | undefined} name */
export const nodeLink = (name) => (name ? refLink({ kind: 'Node', namespace: '', name }) : none);

/** @typedef {Ref & {swarm?: {service: string}, container?: string}} Named */

/** @param {Ref} row */
export const nameOf = (row) => row.title ?? row.name;

/** A verdict replaces the status, unless that counts something. @param {{status: string, verdict?: string, remark?: string}} row */
export const statusOf = ({ status, verdict, remark }) =>
  [verdict, (!verdict || /^\d+\/\d/.test(status)) && status, remark].filter(Boolean).join(', ');

/** @param {Named} row */
export const fullName = (row) =>
  html`${row.namespace && html`<span class="quiet">${row.namespace}/</span>`}<b>${nameOf(row)}</b>`;

/** @type {Record<string, string>} */
const KIND_WORDS = {
  PersistentVolumeClaim: 'Volume', CatalogService: 'Catalog service', CatalogNode: 'Catalog node',
};

/** In Swarm's and Docker's words where it is theirs. @param {Named} row */
export function kindWord(row) {
  if (row.swarm) return 'Swarm service';
  if (row.kind === 'Ingress' && row.title && row.title !== row.name) return 'Host';
  return row.container ? 'Container' : (KIND_WORDS[row.kind] ?? row.kind.split('.')[0]);
}

/** What is requested as a pale bar, and what is used as a dark one in it. @param {Amount} amount */
export function meter({ capacity, requested, used }) {
  const label = `${percent(requested, capacity)} requested${used === undefined ? '' : `, ${percent(used, capacity)} used`}`;
  const isFull = (used ?? 0) > 0.9 * capacity;
  return html`<span class="meter ${isFull ? 'warning' : ''}" role="img" aria-label=${label} title=${label}
    .style=${`--requested:${percent(requested, capacity)};--used:${percent(used ?? 0, capacity)}`}></span>`;
}

/**
 * @param {string} label @param {string} value @param {string[][]} options Values and their words.
 * @param {(value: string) => void} change
 */
export const choice = (label, value, options, change) =>
  html`<select aria-label=${label} title=${label} @change=${(/** @type {Event} */ event) => change(valueOf(event))}>
    ${options.map(([option, words]) =>
      html`<option .value=${option} .selected=${current(option === value)}>${words ?? option}</option>`)}
  </select>`;

/** @param {View} label @param {boolean} isOn @param {(isOn: boolean) => void} change */
export const toggle = (label, isOn, change) =>
  html`<button type="button" class="plain toggle" aria-pressed=${isOn} @click=${() => change(!isOn)}>${label}</button>`;

/** @param {string} label @param {{title: string, link: string, isCurrent: boolean}[]} items */
export const tabs = (label, items) => html`<nav class="tabs" aria-label=${label}>
  ${items.map(({ title, link, isCurrent }) =>
    html`<a href=${link} aria-current=${isCurrent ? 'page' : undefined}>${title}</a>`)}</nav>`;
