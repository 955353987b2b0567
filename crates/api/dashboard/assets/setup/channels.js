// The channels that hear of problems. The form saves one only if its test message has arrived.

import { adminPath, polled } from '../api/admin.js';
import { request } from '../api/http.js';
import { age, flags, quote, seconds } from '../core/format.js';
import { html } from '../core/html.js';
import { chapter, note, rowButtons, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, more, pick, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, none } from '../parts/pieces.js';
import { mayNotify, scopes, SYSTEM } from './silences.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { FieldOptions, Values } from '../parts/form.js' */
/**
 * @typedef {{namespace: string, name: string, type?: string, target?: string, logs: boolean, invalid?: string,
 *   deployments?: boolean, refused?: string, lastSent?: string, failure?: {since: string, message: string}}} Channel
 */
/** A key of a channel's Secret, with its label. @typedef {[string, string, FieldOptions?]} Key */

/** @param {string} label @param {string} example @param {string} [hint] @returns {Key} */
const url = (label, example, hint) => ['url', label, { isRequired: true, example, hint }];
/** @type {Key[]} */
const LOGIN = [['user', 'User'], ['token', 'Token or password', { type: 'password' }]];

/** Each type's title, its usual keys, and its rare ones. @type {Record<string, [string, Key[], Key[]]>} */
const TYPES = {
  email: ['Email', [
    url('Server', 'smtp://mail.example.com:587', 'smtp:// uses STARTTLS, smtps:// uses TLS, and smtp+plain:// is unencrypted.'),
    ['to', 'To', { isRequired: true, example: 'ops@example.com', hint: 'Separate addresses with commas.' }],
    ['user', 'User'], ['token', 'Password', { type: 'password' }]], [['from', 'From']]],
  slack: ['Slack', [url('URL', 'https://hooks.slack.com/services/…', 'Your Slack incoming webhook URL.')], []],
  discord: ['Discord', [url('URL', 'https://discord.com/api/webhooks/…', 'Your Discord channel’s webhook URL.')], []],
  telegram: ['Telegram', [['token', 'Bot token', { type: 'password', isRequired: true }], ['to', 'Chat ID', { isRequired: true }]], [['url', 'API URL']]],
  ntfy: ['ntfy', [url('URL', 'https://ntfy.sh/TOPIC', 'Include the topic.'), ['token', 'Token or password', { type: 'password', hint: 'For a protected topic.' }]],
    [['user', 'User']]],
  webhook: ['Webhook', [url('URL', 'https://example.com/hook', 'Each alert is sent here as JSON.')], LOGIN],
  alertmanager: ['Alertmanager', [url('URL', 'http://alertmanager.example.com:9093')], LOGIN],
  heartbeat: ['Heartbeat', [url('URL', 'https://hc-ping.com/…', 'A monitoring service that alerts you when these requests stop.'), ['every', 'Every', { example: '60s' }]], LOGIN],
};

/** @param {{namespace: string, name: string}} channel */
const pathOf = ({ namespace, name }) => `channels/${encodeURIComponent(namespace || SYSTEM)}/${encodeURIComponent(name)}`;
/** @param {string} namespace */
const inScope = (namespace) => (namespace && namespace !== SYSTEM ? ` -n ${quote(namespace)}` : '');

/** @param {Channel} channel */
function stateOf({ invalid, failure, refused, lastSent }) {
  if (invalid) return html`${mark('failing', 'Invalid')}<small class="long">${invalid}</small>`;
  if (failure) return html`${mark('failing', `Failing for ${age(seconds(failure.since))}`)}<small class="long">${failure.message}</small>`;
  if (refused) return html`${mark('warning', 'Recipient refused')}<small class="long">${refused}</small>`;
  return mark('fine', lastSent ? `Last sent ${age(seconds(lastSent))} ago` : 'Ready');
}

export function channels() {
  /** @type {Loaded<{channels: Channel[]}>} */
  const { value, error, reload } = polled(adminPath('channels'));
  const places = scopes('create');
  const cells = value?.channels.map((channel) => [
    html`<b class="long">${channel.name}</b><small>${[TYPES[channel.type ?? '']?.[0], channel.logs && 'with log lines',
      channel.deployments && 'with deployments'].filter(Boolean).join(', ')}</small>`,
    channel.target ? html`<span class="long">${channel.target}</span>` : none,
    channel.namespace === SYSTEM ? 'The whole cluster' : channel.namespace, stateOf(channel),
    rowButtons(mayNotify('update', channel.namespace) && !channel.invalid ? actionButton(test(channel, reload), '', channel.name) : '',
      mayNotify('delete', channel.namespace) ? actionButton(remove(channel, reload), '', channel.name) : '')]);
  const without = places.length ? 'No alerts are set up. Add a channel to get an alert with the cause when something breaks, and another when it’s resolved.'
    : 'You don’t have access to alert channels. They need the same permissions as Secrets.';
  return chapter('Alert channels', !cells ? awaited(error) : cells.length ? table(['Channel', 'To', 'Alerts for', 'State', ''], cells) : note(without),
    value && places.length ? actionButton(add(value.channels, places, reload), 'primary') : '');
}

/** @param {Channel[]} all @param {string[][]} places @param {() => void} reload @returns {Action} */
function add(all, places, reload) {
  const common = { type: 'email', name: '', namespace: places[0][0], logs: '', deployments: '', ca: '' };
  /** What was typed for one type is not sent to another. @type {Record<string, Values>} */
  const typed = {};
  const values = () => (typed[common.type] ??= {});
  const channel = () => ({ namespace: common.namespace || SYSTEM, name: common.name || common.type });
  const logs = () => (common.type === 'heartbeat' ? '' : common.logs);
  const takesNews = () => !['heartbeat', 'alertmanager'].includes(common.type);
  const deployments = () => (takesNews() ? common.deployments : '');
  const fields = (/** @type {Key[]} */ keys) => keys.map(([key, label, options]) => field(label, values(), key, options));
  return {
    label: 'Add a channel', verb: 'Test and save', title: 'Add a channel',
    body() {
      const [, [first, ...usual], rare] = TYPES[common.type];
      const old = all.find(({ namespace, name }) => namespace === channel().namespace && name === channel().name);
      return html`${beside(pick('Type', common, 'type', Object.entries(TYPES).map(([type, [title]]) => [type, title])), pick('Alerts for', common, 'namespace', places))}
        ${fields([first, ...usual.slice(0, 1)])}${usual.length > 1 ? beside(fields(usual.slice(1))) : ''}
        ${field('Name', common, 'name', { example: common.type, pattern: '[a-z0-9]([a-z0-9\\-]*[a-z0-9])?' })}
        ${common.type === 'heartbeat' ? '' : tick('Send the last log lines of a crash, which may contain secrets', common, 'logs')}
        ${takesNews() ? tick('Also notify when a deployment is live', common, 'deployments') : ''}
        ${more('More settings', fields(rare), field('Private CA certificate', common, 'ca', { type: 'lines' }))}
        ${old && html`<p>${mark('warning', `This replaces the channel ${old.name}. Use a different name to keep both.`)}</p>
          ${difference(`${old.type} to ${old.target}`, `${common.type} to ${values().to || values().url || '…'}`)}`}`;
    },
    command() {
      const { url, to, from, user, token, every } = values();
      // Most URLs are credentials, which do not belong in a shell's history.
      const address = common.type === 'telegram' && !url ? '' : ` ${common.type === 'email' && url ? quote(url) : 'URL'}`;
      return `pontoon notify add ${common.type}${address}${inScope(common.namespace)}`
        + `${flags({ name: common.name, to, from, user, 'token-file': token && 'FILE', ca: common.ca && 'FILE', every })}${logs() ? ' --logs' : ''}`
        + (deployments() ? ' --deployments' : '');
    },
    async run(report) {
      report('Sending a test message');
      const keys = Object.entries({ ...values(), type: common.type, logs: logs(), deployments: deployments(), 'ca.crt': common.ca });
      await request(adminPath(pathOf(channel())), { method: 'PUT', json: Object.fromEntries(keys.filter(([, value]) => value)), lasts: true });
      reload();
      return `Saved ${channel().name} and sent a test message`;
    },
  };
}

/** @param {Channel} channel @param {() => void} reload @returns {Action} */
const test = (channel, reload) => ({
  label: 'Test', verb: 'Send', title: `Send a test message to ${channel.name}`,
  command: () => `pontoon notify test ${quote(channel.name)}${inScope(channel.namespace)}`,
  async run() {
    await request(adminPath(`${pathOf(channel)}/test`), { method: 'POST', lasts: true }).finally(reload);
    return `Sent a test message to ${channel.name}`;
  },
});

/** @param {Channel} channel @param {() => void} reload @returns {Action} */
const remove = (channel, reload) => ({
  label: 'Remove', title: `Remove ${channel.name}?`, isDangerous: true,
  body: () => html`<p>This channel will stop getting alerts, and its address will be deleted.</p>`,
  command: () => `pontoon notify rm ${quote(channel.name)}${inScope(channel.namespace)}`,
  async run() {
    await request(adminPath(pathOf(channel)), { method: 'DELETE' });
    reload();
    return `Removed ${channel.name}`;
  },
});
