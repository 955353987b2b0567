// Silences: problems of which no channel hears for a while.

import { adminPath } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { may } from '../api/kube.js';
import { link } from '../api/live.js';
import { allSilences, silenceOf } from '../api/silences.js';
import { flags, minute, quote, seconds } from '../core/format.js';
import { html } from '../core/html.js';
import { chapter, note, rowButtons, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { beside, field, pick } from '../parts/form.js';
import { awaited, caution, none } from '../parts/pieces.js';

/** @import { Common } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Silence, Subject } from '../api/silences.js' */

/** The cluster's own channels are Secrets in it. */
export const SYSTEM = 'kube-system';
const HOURS = [['1', '1 hour'], ['2', '2 hours'], ['8', '8 hours'], ['24', '1 day'], ['168', '1 week']];
/** Each takes a request for its rules. */
const NAMESPACES_MAX = 20;

/** @param {string} verb @param {string | undefined} namespace Nothing for the whole cluster. */
export const mayNotify = (verb, namespace) => may(verb, { kind: 'Secret', namespace: namespace || SYSTEM, name: '' });

/** Where the user may set up notifications, with their words. @param {string} verb */
export function scopes(verb) {
  const namespaces = (link.cluster?.namespaces ?? []).filter((name) => name !== SYSTEM);
  if (mayNotify(verb, '')) return [['', 'The whole cluster'], ...namespaces.map((name) => [name])];
  return namespaces.slice(0, NAMESPACES_MAX).filter((name) => mayNotify(verb, name)).map((name) => [name]);
}

/** @param {Silence} silence */
const mayEnd = ({ namespace, isOfCluster }) => mayNotify('update', isOfCluster ? '' : namespace);

/** @param {Subject} subject */
const wordsOf = ({ namespace, name }) => (name ? [namespace, name].filter(Boolean).join('/') : `everything${namespace ? ` in ${namespace}` : ''}`);

/** @param {string} verb @param {Subject} subject */
const commandOf = (verb, { namespace, name }) => `pontoon notify ${verb}${name ? ` ${quote(name)}` : ''}${namespace ? ` -n ${quote(namespace)}` : ''}`;

/** @param {Subject} subject @param {number} seconds @param {string} [comment] @returns {Promise<{warning?: string}>} */
const put = ({ namespace, name }, seconds, comment) => requestJson(adminPath('silences'),
  { method: 'PUT', json: { namespace: namespace || undefined, name: name || undefined, seconds, comment: comment || undefined } });

export function silences() {
  const { value, error, reload } = allSilences();
  const places = scopes('update');
  const cells = value?.silences.map((silence) => [
    html`<b class="long">${wordsOf(silence)}</b>${silence.isOfCluster ? '' : html`<small>only in the namespace’s channels</small>`}`,
    minute(seconds(silence.until)), silence.user, silence.comment || none,
    rowButtons(mayEnd(silence) ? actionButton(end(silence, reload), '', `for ${wordsOf(silence)}`) : '')]);
  return chapter('Silences', !cells ? awaited(error) : cells.length ? table(['Of', 'Until', 'By', 'Comment', ''], cells)
    : note(`Nothing is silenced${mayNotify('list', '') ? '' : ' in the namespaces that you can see'}. A silence mutes alerts during planned maintenance.`),
  places.length ? actionButton({ ...begin({ namespace: places[0][0] }, reload, places), label: 'Add a silence' }) : '');
}

/** @param {Common} row */
export function silenceButton(row) {
  if (!row.silenceAs) return '';
  const { reload } = allSilences();
  const silence = silenceOf(row);
  if (!silence) return mayNotify('update', row.namespace) ? actionButton(begin({ namespace: row.namespace, name: row.silenceAs }, reload), 'plain') : '';
  return html`<small>Silenced until ${minute(seconds(silence.until))}</small>
    ${mayEnd(silence) ? actionButton(end(silence, reload), 'plain') : ''}`;
}

/** @param {Subject} subject @param {() => void} reload @param {string[][]} [places] With them, the user chooses the subject. @returns {Action} */
function begin({ namespace = '', name = '' }, reload, places) {
  const values = { namespace, name, hours: '2', comment: '' };
  return {
    label: 'Silence', verb: 'Silence', title: places ? 'Add a silence' : `Silence ${name}`,
    body: () => html`${places && beside(pick('Namespace', values, 'namespace', places),
        field('App, stack, host or node', values, 'name', { hint: 'Leave empty to silence everything.' }))}
      ${beside(pick('For', values, 'hours', HOURS), field('Comment', values, 'comment'))}
      ${note(`${mayNotify('update', '') ? 'No alerts are sent for these problems during the silence.'
        : 'This only mutes the namespace’s channels. Cluster-wide channels still get alerts.'} The dashboard still shows the problems.`)}`,
    command: () => `${commandOf('silence', values)}${flags({ for: `${values.hours}h`, comment: values.comment })}`,
    async run() {
      const { warning } = await put(values, 3600 * Number(values.hours), values.comment);
      reload();
      const title = `Silenced ${wordsOf(values)}`;
      return warning ? { title, view: caution(warning) } : title;
    },
  };
}

/** @param {Silence} silence @param {() => void} reload @returns {Action} */
const end = (silence, reload) => ({
  label: 'End the silence', title: `End the silence for ${wordsOf(silence)}`,
  command: () => commandOf('unsilence', silence),
  async run() {
    await put(silence, 0);
    reload();
    return 'The silence has ended';
  },
});
