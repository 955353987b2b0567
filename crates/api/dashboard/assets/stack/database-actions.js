// The forms that change a stack's databases. The manager decides which changes need a confirmation,
// and says what they lose.

import { changeDatabase, inLocalTime } from '../api/databases.js';
import { argumentOf } from '../api/stacks.js';
import { flags, quote, shortImage } from '../core/format.js';
import { html } from '../core/html.js';
import { ask } from '../parts/dialog.js';
import { beside, field, more, pick } from '../parts/form.js';
import { prose } from '../parts/pieces.js';

/** @import { Database, DatabaseRequest } from '../api/databases.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { OpenStack } from './change.js' */
/** `words` follow `pontoon db`. @typedef {Omit<Action, 'run' | 'command'> & {words: () => string, request: () => DatabaseRequest}} DatabaseForm */

const ENGINES = [['postgres', 'PostgreSQL'], ['mariadb', 'MariaDB'], ['mysql', 'MySQL'], ['redis', 'Redis'], ['valkey', 'Valkey']];
const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;
const DAY_MS = 86_400_000;

/** @param {OpenStack} open @param {DatabaseForm} form @returns {Action} */
function actionOf(open, { words, request, ...form }) {
  return {
    ...form,
    command: () => `pontoon db ${words()} --stack ${argumentOf(open)}`,
    async run(report) {
      const [json, line] = [request(), words()];
      const { confirm, done } = await changeDatabase(open, json, report).finally(open.reload);
      if (done) return { title: `${form.label}: done`, view: html`${done.message.split('\n').map((text) => html`<p>${prose(text)}</p>`)}` };
      ask(actionOf(open, {
        ...form, isDangerous: true, verb: 'Confirm', words: () => `${line} --yes`, request: () => ({ ...json, isConfirmed: true }),
        body: () => html`<div class="caution"><p>${prose(confirm ?? '')}</p></div>`,
      }));
      return '';
    },
  };
}

/** @param {OpenStack} open */
export function add(open) {
  /** @type {Values} */
  const values = { engine: 'postgres' };
  const image = () => (values.version ? `${values.engine}:${values.version}` : values.engine);
  return actionOf(open, {
    label: 'Add a database', verb: 'Add', title: `Add a database to ${open.name}`,
    body: () => html`${beside(pick('Engine', values, 'engine', ENGINES),
        field('Version', values, 'version', { pattern: '[\\w.\\-]+', hint: 'Optional. A tag of the official image.' }))}
      <p>The database gets a generated password and no public port. Your services restart to get its URL.</p>
      ${more('Custom settings', field('Name', values, 'name', { example: values.engine }), variableField(values))}`,
    words: () => `add ${quote(image())}${flags({ name: values.name, variable: values.variable })}`,
    request: () => ({ database: values.name || undefined, action: { add: { image: image(), variable: values.variable || undefined } } }),
  });
}

/** @param {Values} values */
const variableField = (values) => field('Environment variable', values, 'variable', { hint: 'The default is DATABASE_URL, or REDIS_URL for Redis and Valkey.' });

/** @param {Values} values */
const sourceFields = (values) => beside(field('Stack', values, 'stack', { isRequired: true, hint: 'In the same namespace.' }),
  field('Database', values, 'database', { hint: 'Only needed if that stack has several.' }));

/** @param {Values} values */
const sourceWord = ({ stack, database }) => quote(`${stack || 'STACK'}${database ? `/${database}` : ''}`);

/** @param {OpenStack} open */
export function attach(open) {
  /** @type {Values} */
  const values = {};
  return actionOf(open, {
    label: 'Attach a database', verb: 'Attach', title: `Give ${open.name} a login to another stack’s database`,
    body: () => html`${sourceFields(values)}${variableField(values)}`,
    words: () => `attach ${sourceWord(values)}${flags({ variable: values.variable })}`,
    request: () => ({ database: values.database || undefined, action: { attach: { stack: values.stack, variable: values.variable || undefined } } }),
  });
}

/** The actions that a database has in its current state. @param {OpenStack} open @param {Database} database @returns {Action[]} */
export function actionsOf(open, database) {
  const { name, engine, owner, variable, copy, recovery, isAdded, problems, standby } = database;
  const undo = inLocalTime(database.undo ?? '');
  // Attachments from two stacks can have the same name.
  const key = (owner && variable) || name;
  /** @type {(label: string, words: string, action: string | object, text: string, rest?: Partial<DatabaseForm>) => DatabaseForm} */
  const simple = (label, words, action, text, rest) => ({
    label, title: `${label}: ${name}`, body: () => html`<p>${text}</p>`,
    words: () => `${words} ${quote(key)}`, request: () => ({ database: key, action }), ...rest,
  });
  // The manager asks again for these.
  const dangerous = { isDangerous: true, verb: 'Continue' };
  const rotate = simple('Rotate password', 'rotate', 'rotate', 'Your services restart with a new password. The old password works until they all have.');
  const forms = owner ? [rotate, simple('Detach', 'detach', 'detach', `This removes the stack’s login. The data stays in ${owner}.`, { isDangerous: true })] : [
    copy?.isComplete && simple('Switch to the copy', 'switch', 'switch', `Your app will use the data in ${copy.name}. The current data is kept for an undo.`, dangerous),
    copy && simple('Remove the copy', 'rm', 'remove', `This removes ${copy.name}. ${name} isn’t changed.`,
      { ...dangerous, words: () => `rm ${quote(copy.name)}`, request: () => ({ database: copy.name, action: 'remove' }) }),
    undo && simple('Undo', 'undo', 'undo', `This goes back to ${undo}. You lose the writes since then.`, dangerous),
    undo && simple('Discard the undo', 'undo --discard', 'discardUndo', `${name} keeps its current data, but can no longer return to ${undo}. You can then delete the old volume.`, dangerous),
    engine === 'postgres' && !copy && restore(database),
    engine === 'postgres' && !copy && upgrade(database),
    !copy && clone(database),
    engine === 'postgres' && (recovery
      ? simple('Turn off recovery', 'pitr off', { pitr: { isEnabled: false } }, 'You won’t be able to restore to any time after now. Scheduled backups continue.', dangerous)
      : simple('Turn on recovery', 'pitr on', { pitr: { isEnabled: true } }, 'This archives every change to the backup target, so that you can restore to a point in time.')),
    engine === 'postgres' && !standby && addStandby(database),
    standby?.state === 'ready' && simple('Switch over', 'switchover', 'switchover', `The standby on ${standby.standbyNode} becomes the primary. Clients have to reconnect, and no commit is lost.`),
    standby && simple('Remove the standby', 'standby rm', 'removeStandby', `${name} keeps its data, but no longer survives the loss of its node.`, dangerous),
    isAdded && rotate,
    problems.length > 0 && simple('Reset password', 'reset-password', 'resetPassword', 'This sets the passwords in the database to the stack’s passwords. A password that someone set by hand stops working.', dangerous),
    isAdded && simple('Remove', 'rm', 'remove', 'Your services restart without its URL. The volume is kept for 7 days.', dangerous),
  ];
  return forms.flatMap((form) => (form ? [actionOf(open, form)] : []));
}

/** The UTC times at which clocks here show a local time: none if a clock change skips it, and two if one repeats it. @param {string} local */
function instantsOf(local) {
  const shown = Date.parse(`${local}Z`);
  const byOffsetAt = (/** @type {number} */ at) => shown + new Date(at).getTimezoneOffset() * 60_000;
  return [...new Set([byOffsetAt(shown - DAY_MS), byOffsetAt(shown + DAY_MS)])].filter((at) => byOffsetAt(at) === at)
    .map((at) => new Date(at).toISOString().replace('.000', ''));
}

/** @param {Database} database @returns {DatabaseForm} */
function restore({ name }) {
  /** @type {Values} */
  const values = { time: '', instant: '' };
  // The browser only submits a date that exists.
  const instants = () => (values.time ? instantsOf(values.time) : []);
  const time = () => instants().find((instant, _, all) => all.length === 1 || instant === values.instant);
  const choices = () => [['', 'Choose…'], ...instants().map((instant, at) => [instant, `${at ? 'After' : 'Before'} the clocks went back (${instant})`])];
  return {
    label: 'Restore', title: `Restore ${name} to a point in time`,
    body: () => html`${field('Time', values, 'time', { type: 'datetime-local', isFirst: true, hint: `In ${ZONE}. Leave it empty for the latest time.` })}
      ${instants().length > 1 ? pick('Which one', values, 'instant', choices()) : ''}
      <p>This restores a copy next to ${name}. Your app keeps using the original until you switch.</p>`,
    words: () => `restore ${quote(name)}${flags({ time: instants().length > 1 ? time() : values.time && `${values.time.replace('T', ' ')} ${ZONE}` })}`,
    request() {
      if (values.time && !time()) throw new Error(instants().length ? 'This time occurred twice. Choose which one you mean.' : 'A clock change skipped this time. Enter another.');
      return { database: name, action: { restore: { time: time() } } };
    },
  };
}

/** @param {Database} database @returns {DatabaseForm} */
function addStandby({ name }) {
  /** @type {Values} */
  const values = {};
  return {
    label: 'Add a standby', verb: 'Add', title: `Add a standby to ${name}`,
    body: () => html`${field('Node', values, 'node', { isFirst: true, hint: 'Optional. Leave it empty to let Pontoon choose.' })}
      <p>A second server on another node gets every commit, and takes over if the primary fails. ${name} keeps running.</p>`,
    words: () => `standby add ${quote(name)}${flags({ node: values.node })}`,
    request: () => ({ database: name, action: { addStandby: { node: values.node || undefined } } }),
  };
}

/** @param {Database} database @returns {DatabaseForm} */
function upgrade({ name, image }) {
  /** @type {Values} */
  const values = { version: '' };
  return {
    label: 'Upgrade', verb: 'Continue', title: `Upgrade ${name}`,
    body: () => html`${field('New version', values, 'version', { isRequired: true, isFirst: true, pattern: '\\S+', hint: `A tag or a full image name. It now runs ${shortImage(image)}.` })}
      <p>The data is copied to a new volume and checked. The old volume is kept for an undo.</p>`,
    words: () => `upgrade ${quote(values.version || 'VERSION')} ${quote(name)}`,
    request: () => ({ database: name, action: { upgrade: { version: values.version } } }),
  };
}

/** @param {Database} database @returns {DatabaseForm} */
function clone({ name }) {
  /** @type {Values} */
  const values = {};
  return {
    label: 'Clone into', verb: 'Continue', title: `Replace the data in ${name} with another stack’s`, isDangerous: true,
    body: () => html`${sourceFields(values)}<p>The current data is kept for an undo.</p>`,
    words: () => `clone ${sourceWord(values)} ${quote(name)}`,
    request: () => ({ database: name, action: { clone: { stack: values.stack, database: values.database || undefined } } }),
  };
}
