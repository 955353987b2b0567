// A stack's databases, with their sizes and recovery windows.

import { databasesOf, inLocalTime } from '../api/databases.js';
import { argumentOf } from '../api/stacks.js';
import { bytes, date, quote, shortImage } from '../core/format.js';
import { keep } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkWith } from '../core/route.js';
import { facts, mono, note, section, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { more } from '../parts/form.js';
import { mark, shape } from '../parts/icons.js';
import { awaited, command, none, prose } from '../parts/pieces.js';
import { actionsOf, add, attach } from './database-actions.js';

/** @import { Database, Standby } from '../api/databases.js' */
/** @import { OpenStack } from './change.js' */

/** @type {Record<Standby['state'], string>} */
const STANDBY_STATES = { ready: 'Ready', syncing: 'Syncing', switching: 'Switching', standbyDown: 'Down', primaryDown: 'Waiting' };

/** Every change of a database is a deployment, so each one causes a new read. @param {OpenStack} open */
function listOf(open) {
  const loaded = databasesOf(open);
  const state = `${open.stack.status?.latest} ${open.stack.status?.phase}`;
  const last = keep(`databases of ${argumentOf(open)}`, () => ({ state }));
  if (last.state !== state) loaded.reload();
  last.state = state;
  return loaded;
}

/** For the overview, which leaves errors to the tab. @param {OpenStack} open */
export function databaseSummary(open) {
  const databases = listOf(open).value?.databases ?? [];
  if (!databases.length) return '';
  return section('Databases', table(['Database', 'Status', 'Size', 'Recovery window'], databases.map((database) => [
    html`<a href=${linkWith({ tab: 'databases' })}>${database.name}</a>`, statusOf(database), sizeOf(database), recoveryOf(database) ?? none])));
}

/** @param {OpenStack} open */
export function stackDatabases(open) {
  const { value, error, reload } = listOf(open);
  if (!value) return awaited(error);
  const target = { ...open, reload };
  const advice = value.databases.length ? 'Deploys and rollbacks never remove a database that you add here.'
    : 'No databases. Add PostgreSQL, MariaDB, MySQL, Redis or Valkey, and your app gets its URL in an environment variable.';
  return html`${value.databases.map((database) => databaseSection(target, database))}
    ${section(value.databases.length ? 'More databases' : 'Databases', note(advice),
      open.mayEdit ? [actionButton(add(target), value.databases.length ? '' : 'primary'), actionButton(attach(target))] : undefined)}`;
}

/** @param {OpenStack} open @param {Database} database */
function databaseSection(open, database) {
  const { name, image, variable, owner, copy, undo, problems, recovery, standby } = database;
  const warnings = [...problems, ...(recovery?.problem ? [recovery.problem] : [])];
  return section(name, html`${warnings.map((text) => html`<p class="long">${shape('warning')} ${prose(inLocalTime(text))}</p>`)}
    ${facts([
      ['Status', statusOf(database)],
      ['Primary', standby?.primaryNode ? `On ${standby.primaryNode}` : undefined],
      ['Standby', standby && standbyOf(standby)],
      ['Replication lag', typeof standby?.lagBytes === 'number' ? bytes(standby.lagBytes) : undefined],
      ['Image', mono(shortImage(image))],
      ['Size', sizeOf(database)],
      ['URL variable', mono(variable ?? undefined)],
      ['Attached from', owner ?? undefined],
      ['Recovery window', recoveryOf(database)],
      ['Copy', copy ? html`<b>${copy.name}</b>, ${inLocalTime(copy.origin)}${copy.isComplete ? '' : ' (incomplete)'}` : undefined],
      ['Undo returns to', undo ? inLocalTime(undo) : undefined],
    ])}
    ${open.mayEdit ? html`<div class="buttons">${actionsOf(open, database).map((action) => actionButton(action, '', name))}</div>` : ''}
    ${owner ? '' : commands(open, database)}`);
}

/** These need a terminal, or a file on the user's computer. @param {OpenStack} open @param {Database} database */
function commands(open, { name, copy }) {
  const line = (/** @type {string} */ words) => command(`pontoon db ${words} --stack ${argumentOf(open)}`);
  const file = quote(`${open.name}.dump`);
  return more('Connect, export and import', line(`connect ${quote(name)}`), copy?.isComplete ? line(`connect ${quote(copy.name)}`) : '',
    line(`export ${quote(name)} --file ${file}`), line(`import ${file} ${quote(name)}`));
}

/** @param {Database} database */
function statusOf({ isReady, problems, recovery }) {
  if (!isReady) return mark('pending', 'Not ready');
  return problems.length || recovery?.problem ? mark('warning', 'Needs attention') : mark('fine', 'Ready');
}

/** @param {Standby} standby */
function standbyOf({ state, standbyNode, progress }) {
  const text = `${STANDBY_STATES[state] ?? state} on ${standbyNode}${progress ? `: ${progress}` : ''}`;
  if (state === 'ready') return mark('fine', text);
  return mark(state.endsWith('Down') ? 'warning' : 'pending', text);
}

/** @param {Database} database */
const sizeOf = (database) => (typeof database.bytes === 'number' ? bytes(database.bytes) : none);

/** Newest first, and rounded inwards so that both ends can be restored. @param {Database} database */
function recoveryOf({ engine, owner, recovery }) {
  if (!recovery) return engine === 'postgres' && !owner ? 'Off' : undefined;
  if (!recovery.windows.length) return mark('pending', 'Waiting for the first backup');
  return recovery.windows.toReversed().map(({ from, until }) => {
    const end = Math.floor(Date.parse(until) / 1000);
    const start = Math.min(end, Math.ceil(Date.parse(from) / 1000));
    return html`<div><span class="unbroken">${date(start)}</span> to <span class="unbroken">${date(end)}</span></div>`;
  });
}
