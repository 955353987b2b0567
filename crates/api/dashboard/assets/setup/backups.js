// The cluster's backups: their state, and the forms that set them up and take one.

import { adminPath, polled, work } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { inNamespace } from '../api/kube.js';
import { age, duration, flags, minute, quote, seconds } from '../core/format.js';
import { load } from '../core/frame.js';
import { html } from '../core/html.js';
import { chapter, facts, mono, note } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, more, pick, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, copyable, failure, nameOf, prose } from '../parts/pieces.js';
import { losses } from './losses.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Ref } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Inventory } from './losses.js' */
/** @typedef {{target: string, everySeconds: number, isOff: boolean}} Settings */
/**
 * @typedef {{settings: Settings | null, last: string | null, next: string | null, note: string | null, problems: string[],
 *   exposure?: string[], offers?: string[]} & Inventory} Status
 */

const INTERVALS = [['3600', 'Every hour'], ['21600', 'Every 6 hours'], ['86400', 'Every day'], ['604800', 'Every week']];

/** @param {number | string} every In seconds. */
const intervalWords = (every) => INTERVALS.find(([known]) => known === String(every))?.[1] ?? `Every ${duration(Number(every))}`;

export function backups() {
  /** @type {Loaded<Status>} */
  const { value: status, error, reload } = polled(adminPath('backups'));
  if (!status) return awaited(error);
  const { settings, last, next, problems, exposure = [], offers = [] } = status;
  const buttons = html`${settings ? actionButton(backUp()) : ''}${actionButton(setUpBackups(settings, reload), settings ? '' : 'primary')}`;
  if (!settings) {
    return html`${chapter('Backups', note(`Backups are off. Add a bucket or shared directory to back up the cluster state and every volume
      on a schedule. Backups are encrypted and incremental.`), buttons)}${losses(status)}`;
  }
  const at = (/** @type {string | null | undefined} */ time) => (time ? `${minute(seconds(time))}, ${age(seconds(time))} ago` : 'not yet');
  return html`${chapter('Backups', html`${problems.map(failure)}${facts([
      ['Target', mono(settings.target)],
      ['Schedule', settings.isOff ? mark('warning', 'Off') : intervalWords(settings.everySeconds)],
      ['Last', at(last)],
      ['Next', minute(seconds(next ?? ''))],
      ['Exposure', exposure.length ? prose(exposure.join(' ')) : ''],
    ])}${offers.map((offer) => note(prose(offer)))}${status.note ? note(prose(status.note)) : ''}`, buttons)}
    ${losses(status)}`;
}

/** @param {Ref} [volume] Otherwise everything. @returns {Action} */
export const backUp = (volume) => ({
  label: 'Back up now', title: `Back up ${volume ? nameOf(volume) : 'everything'}`,
  body: () => html`<p>${volume ? 'Other volumes in the same pods are also backed up.' : 'This backs up the cluster state and all volumes.'}
    Apps may pause briefly to keep the backup consistent.</p>`,
  command: () => `pontoon backup now${volume ? ` ${quote(volume.name)}${inNamespace(volume.namespace)}` : ''}`,
  async run(report) {
    /** @type {{backups: {content: string, error?: string}[], warning?: string | null}} */
    const result = await work(adminPath('backups/now'), { namespace: volume?.namespace ?? 'default', volumes: volume ? [volume.name] : [] }, report);
    const failed = result.backups.filter(({ error }) => error);
    if (failed.length) throw new Error(failed.map(({ content, error }) => `${content}: ${error}`).join('\n'));
    if (volume) return `Backed up ${nameOf(volume)}`;
    return result.warning ? 'Backup finished. Check the list for data that isn’t backed up' : 'Backed up everything';
  },
});

/** Backups are turned on only after the user has stored their password. @param {Values} values */
const firstPassword = (values) => html`${field('Password', values, 'password', {
    isRequired: true, hint: 'Backups are encrypted with this generated password. If the target already has backups, enter their password instead.',
  })}${copyable(values.password ?? '', 'password')}
  <label class="tick"><input type="checkbox" required>I stored this password outside the cluster. A lost cluster can’t be restored without it.</label>`;

/** @param {Values} values @param {boolean} isChange @param {boolean} needsPassword */
const setupFields = (values, isChange, needsPassword) => html`${field('Target', values, 'target', {
    isRequired: true, isFirst: true, example: 's3:https://s3.example.com/backups',
    hint: 'An existing bucket, or a directory that all managers share, such as /mnt/backups.',
  })}
  ${values.target.startsWith('s3:') ? beside(
    field('Access key ID', values, 'key', { isRequired: !isChange || Boolean(values.secret), hint: isChange ? 'Leave empty to keep the current keys.' : '' }),
    field('Secret access key', values, 'secret', { type: 'password', isRequired: Boolean(values.key) })) : ''}
  ${pick('Schedule', values, 'every', [...new Map([...INTERVALS, [values.every, intervalWords(values.every)]].map(([value, words]) => [value, words]))])}
  ${needsPassword ? firstPassword(values) : ''}
  ${more('More options',
    needsPassword ? '' : field('Password', values, 'password', { type: 'password', hint: 'Leave empty to keep the current password.' }),
    field('Bucket region', values, 'region'), field('Private CA certificate', values, 'ca', { type: 'lines' }), tick('Skip the checks', values, 'force'))}`;

/** @param {Settings | null} [settings] The present ones. @param {() => void} [done] @returns {Action} */
export function setUpBackups(settings, done) {
  /** @type {Values} */
  const values = { target: settings?.target ?? '', every: String(settings?.everySeconds ?? 86_400) };
  const lines = (/** @type {string} */ target, /** @type {string | number} */ every) => `${target}\n${intervalWords(every)}`;
  const hasKeys = () => values.target.startsWith('s3:') && values.key;
  let isLoaded = false;
  return {
    label: settings ? 'Change' : 'Set up backups', verb: settings ? 'Save' : 'Set up', title: settings ? 'Change backup settings' : 'Set up backups',
    body() {
      /** @type {Loaded<{password: string | null}>} */
      const { value: proposed, error } = load('backup password', (signal) => requestJson(adminPath('backups/setup/password'), { method: 'POST', signal }), 3_600_000);
      if (!proposed) return awaited(error);
      values.password ??= proposed.password ?? '';
      isLoaded = true;
      return html`${setupFields(values, Boolean(settings), Boolean(proposed.password))}${settings
        ? difference(`${lines(settings.target, settings.everySeconds)}${settings.isOff ? '\nOff' : ''}`, lines(values.target, values.every)) : ''}`;
    },
    command: () => `pontoon backup setup ${quote(values.target || 'TARGET')}${flags({
      every: Number(values.every) % 3600 ? `${values.every}s` : `${Number(values.every) / 3600}h`,
      'credentials-file': hasKeys() ? 'FILE' : '', 'password-file': values.password && 'FILE', region: values.region, cacert: values.ca && 'FILE',
    })}${values.force ? ' --force' : ''}`,
    async run(report) {
      if (!isLoaded) throw new Error('The form hasn’t loaded yet.');
      /** @type {{warning?: string}} */
      const { warning } = await work(adminPath('backups/setup', { form: 'true' }), {
        target: values.target, everySeconds: Number(values.every), force: Boolean(values.force),
        credentials: hasKeys() ? { access_key_id: values.key, secret_access_key: values.secret } : undefined,
        password: values.password || undefined, region: values.region || undefined, caCertificate: values.ca || undefined,
      }, report);
      done?.();
      return warning ? { title: 'Saved, with a warning', view: html`<p>${prose(warning)}</p>` } : 'Saved; a backup has started';
    },
  };
}
