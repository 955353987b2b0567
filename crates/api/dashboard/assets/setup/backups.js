// The cluster's backups: their state, and the forms that set them up and take one.

import { adminPath, polled, work } from '../api/admin.js';
import { inNamespace } from '../api/kube.js';
import { age, duration, flags, minute, quote, seconds } from '../core/format.js';
import { html } from '../core/html.js';
import { chapter, facts, mono, note } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { difference } from '../parts/editor.js';
import { beside, field, more, pick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited, copyable, failure, nameOf, prose } from '../parts/pieces.js';
import { losses } from './losses.js';

/** @import { Loaded } from '../core/frame.js' */
/** @import { Ref } from '../api/types.js' */
/** @import { Action, Outcome } from '../parts/dialog.js' */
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

/** @param {Values} values @param {boolean} isChange */
const setupFields = (values, isChange) => html`${field('Target', values, 'target', {
    isRequired: true, isFirst: true, example: 's3:https://s3.example.com/backups',
    hint: 'An existing bucket, or a directory that all nodes share, such as /mnt/backups.',
  })}
  ${values.target.startsWith('s3:') ? beside(
    field('Access key ID', values, 'key', { isRequired: !isChange || Boolean(values.secret), hint: isChange ? 'Leave empty to keep the current keys.' : '' }),
    field('Secret access key', values, 'secret', { type: 'password', isRequired: Boolean(values.key) })) : ''}
  ${pick('Schedule', values, 'every', [...new Map([...INTERVALS, [values.every, intervalWords(values.every)]].map(([value, words]) => [value, words]))])}
  ${more('Password, region and certificate',
    field('Password', values, 'password', { type: 'password', hint: isChange ? 'Leave empty to keep the current password.' : 'If the target already has backups, enter their password. Otherwise, a password is generated for you.' }),
    field('Bucket region', values, 'region'), field('Private CA certificate', values, 'ca', { type: 'lines' }))}`;

/** @param {Settings | null} [settings] The present ones. @param {() => void} [done] @returns {Action} */
export function setUpBackups(settings, done) {
  /** @type {Values} */
  const values = { target: settings?.target ?? '', every: String(settings?.everySeconds ?? 86_400) };
  const lines = (/** @type {string} */ target, /** @type {string | number} */ every) => `${target}\n${intervalWords(every)}`;
  const hasKeys = () => values.target.startsWith('s3:') && values.key;
  return {
    label: settings ? 'Change' : 'Set up backups', verb: settings ? 'Save' : 'Set up', title: settings ? 'Change backup settings' : 'Set up backups',
    body: () => html`${setupFields(values, Boolean(settings))}${settings
      ? difference(`${lines(settings.target, settings.everySeconds)}${settings.isOff ? '\nOff' : ''}`, lines(values.target, values.every)) : ''}`,
    command: () => `pontoon backup setup ${quote(values.target || 'TARGET')}${flags({
      every: Number(values.every) % 3600 ? `${values.every}s` : `${Number(values.every) / 3600}h`,
      'credentials-file': hasKeys() ? 'FILE' : '', 'password-file': values.password && 'FILE', region: values.region, cacert: values.ca && 'FILE',
    })}`,
    async run(report) {
      /** @type {{password?: string}} */
      const { password } = await work(adminPath('backups/setup'), {
        target: values.target, everySeconds: Number(values.every),
        credentials: hasKeys() ? { access_key_id: values.key, secret_access_key: values.secret } : undefined,
        password: values.password || undefined, region: values.region || undefined, caCertificate: values.ca || undefined,
      }, report);
      done?.();
      return password ? newPassword(password) : 'Saved; a backup has started';
    },
  };
}

/** @param {string} password @returns {Outcome} */
const newPassword = (password) => ({
  title: 'Keep this password',
  view: html`<p>The first backup has started. All backups are encrypted with this password:</p>${copyable(password, 'password')}
    <p>${mark('warning', 'Store this password outside the cluster now. It won’t be shown again, and you can’t restore a lost cluster without it.')}</p>`,
});
