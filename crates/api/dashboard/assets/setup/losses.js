// What would be lost with a server: every volume and writable path, with the age of its last backup.

import { age, duration, seconds } from '../core/format.js';
import { keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkOpen } from '../core/route.js';
import { chapter, note, table } from '../detail/frame.js';
import { pick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { fullName, none, prose } from '../parts/pieces.js';

/** @import { Values } from '../parts/form.js' */
/** @typedef {{restored?: string, seconds?: number, depth?: string, remark?: string, skipped?: string, failure?: object}} Restore */
/**
 * @typedef {{namespace: string, claim: string, dockerName?: string, kind?: string, node?: string, users?: string[], protection: string,
 *   hasProblem: boolean, findings: string[], record: {succeeded?: string}, restore?: Restore}} Volume
 */
/** @typedef {{node: string, kind: string, path: string, users: string[], state: string, mistake: string | null}} Path */
/** @typedef {{volumes: Volume[], paths?: Path[], gaps?: string[], advice?: string | null}} Inventory */

const ROWS_MAX = 200;
const USERS_MAX = 3;
/** @type {Record<string, string>} */
const KINDS = { bind: 'Bind mount', volume: 'Volume', anonymous: 'Anonymous volume', image: 'Image’s VOLUME', share: 'Network share', scratch: 'Directory' };
/** The states that need no attention. @type {Record<string, string>} */
const STATES = { optedOut: 'Opted out', pending: 'Pending', scratch: 'Scratch', copies: 'Snapshots only' };
/** @type {Record<string, string>} */
const DEPTHS = { files: 'Files only', started: 'Started', healthy: 'Healthy', query: 'Query passed' };

/** @param {string | null | undefined} text */
const below = (text) => (text ? html`<div class="quiet">${prose(text)}</div>` : '');

/** @param {Volume | Path} item */
function use({ kind = 'volume', users = [] }) {
  const more = users.length > USERS_MAX ? ` and ${users.length - USERS_MAX} more` : '';
  return below(`${KINDS[kind] ?? 'Path'}${users.length ? ` of ${users.slice(0, USERS_MAX).join(', ')}${more}` : ''}`);
}

/** @param {Restore} record */
function lastRestore({ restored, seconds: took = 0, depth = '', remark, skipped, failure } = {}) {
  if (failure) return mark('warning', 'Failed');
  if (!restored) return skipped ? html`Skipped${below(skipped)}` : none;
  return html`<span title=${remark}>${age(seconds(restored))} ago, in ${duration(took)}${below(skipped ?? DEPTHS[depth])}</span>`;
}

/** A lower rank comes first. @param {Volume} volume */
function volumeRow(volume) {
  const { namespace, claim, dockerName, kind, node, protection, hasProblem, findings, record } = volume;
  const ref = { kind: 'PersistentVolumeClaim', namespace, name: claim, title: dockerName ?? undefined };
  const isAtRisk = hasProblem || protection === 'unprotected';
  const state = isAtRisk ? html`${mark('warning', hasProblem ? 'Problem' : 'Not backed up')}${below(findings.join(' '))}`
    : STATES[protection] ?? (record.succeeded ? mark('fine', 'Saved') : STATES.pending);
  const name = html`<a class="name long" href=${linkOpen(ref)}>${kind === 'bind' ? dockerName : fullName(ref)}</a>${use(volume)}`;
  const last = record.succeeded ? `${age(seconds(record.succeeded))} ago` : none;
  return { node, rank: isAtRisk ? 0 : 1, cells: [name, node ?? none, state, last, lastRestore(volume.restore)] };
}

/** @param {Path} item */
function pathRow(item) {
  const { node, path, state, mistake } = item;
  const shown = STATES[state] ?? html`${mark('warning', 'Not backed up')}${below(mistake)}`;
  return { node, rank: STATES[state] ? 2 : 0, cells: [html`<span class="name long">${path}</span>${use(item)}`, node, shown, none, none] };
}

/** @param {Inventory} inventory */
export function losses({ volumes, paths = [], gaps = [], advice }) {
  const all = [...volumes.map(volumeRow), ...paths.map(pathRow)].sort((a, b) => a.rank - b.rank);
  if (!all.length && !gaps.length) return '';

  const values = keep('node of losses', () => /** @type {Values} */ ({}));
  const nodes = [...new Set(all.flatMap(({ node }) => node ?? []))].sort();
  const rows = nodes.includes(values.server) ? all.filter(({ node }) => node === values.server) : all;
  const rest = rows.length > ROWS_MAX ? `${rows.length - ROWS_MAX} more are in \`pontoon backup status\`.` : '';
  return chapter('What would be lost', html`${note('If you lose a server, you lose any data that isn’t backed up, plus any changes since the last backup.')}
    ${nodes.length > 1 ? pick('Node', values, 'server', [['', 'All nodes'], ...nodes.map((node) => [node, node])]) : ''}
    ${table(['Data', 'Node', 'State', 'Last backup', 'Last restore'], rows.slice(0, ROWS_MAX).map(({ cells }) => cells))}
    ${[rest, ...gaps, advice].map((text) => (text ? note(prose(text)) : ''))}`);
}
