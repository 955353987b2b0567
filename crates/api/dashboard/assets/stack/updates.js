// The newer images of a stack, and its schedule for automatic updates.

import { requestJson } from '../api/http.js';
import { argumentOf, idOf } from '../api/stacks.js';
import { date, quote } from '../core/format.js';
import { load } from '../core/frame.js';
import { html } from '../core/html.js';
import { facts, mono, note, rowButtons, section, table } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { beside, field, tick } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited } from '../parts/pieces.js';
import { withPlan } from './change.js';

/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { OpenStack } from './change.js' */
/**
 * @typedef {{service: string, image: string, isBase: boolean, isOutdated: boolean, hasData: boolean, isHeld: boolean,
 *   isScheduled: boolean, manualCommand: string, error: string}} CheckedImage
 */
/** @typedef {{images: CheckedImage[], obstacle: string}} UpdateReport */

/** Each check sends requests to the registries. */
const REFRESH_MS = 600_000;

/** It is read again after each deployment. @param {OpenStack} open */
function reportOf(open) {
  const { namespace, name, stack: { spec, status } } = open;
  const key = JSON.stringify([idOf(open), status?.latest, status?.phase, status?.git?.isBuilding, spec.updates]);
  /** @type {(signal: AbortSignal) => Promise<UpdateReport>} */
  const read = (signal) => requestJson(`/pontoon/v1/projects/updates?${new URLSearchParams({ namespace, stack: name })}`, { signal });
  return load(`updates ${key}`, read, REFRESH_MS);
}

/** @param {CheckedImage[]} images */
const servicesOf = (images) => [...new Set(images.map(({ service }) => service))];

/** @param {OpenStack} open */
export function stackUpdates(open) {
  const { value: report, error } = reportOf(open);
  if (!report) return awaited(error);
  return html`${imageList(open, report)}${scheduleSection(open, report.images)}`;
}

/** @param {OpenStack} open @param {UpdateReport} report */
function imageList(open, { images, obstacle }) {
  if (!images.length) return section('Images', note('This stack runs no registry image whose tag can move.'));
  const ready = open.mayEdit && !obstacle ? images.filter((image) => image.isOutdated && !image.manualCommand) : [];
  const all = ready.filter((image) => !image.isHeld);
  const rows = images.map((image) => [
    html`<b>${image.service}</b>`,
    html`<code class="long">${image.image}</code>${image.isBase ? html` <small>base image</small>` : ''}`,
    stateOf(image),
    ready.includes(image) ? rowButtons(actionButton(update(open, [image], `Update ${image.service}`))) : '',
  ]);
  const isBlocked = obstacle && images.some((image) => image.isOutdated);
  return section('Images', html`${table(['Service', 'Image', 'Status', ''], rows)}${isBlocked ? note(`You can’t update now: ${obstacle}.`) : ''}`,
    all.length > 1 ? actionButton(update(open, all, 'Update all'), 'primary') : undefined);
}

/** @param {CheckedImage} image */
function stateOf({ error, isOutdated, manualCommand }) {
  if (error) return html`<span class="long">${mark('failing', error)}</span>`;
  if (!isOutdated) return 'Up to date';
  return html`${mark('warning', 'Newer image')}${manualCommand ? html` <small>Run ${mono(manualCommand)}</small>` : ''}`;
}

/** @param {OpenStack} open @param {CheckedImage[]} images @param {string} label @returns {Action} */
function update(open, images, label) {
  const services = servicesOf(images);
  const isBuilt = images.some((image) => image.isBase);
  return withPlan(open, {
    label, verb: 'Update', title: `Update ${services.join(', ')}?`,
    body: () => (isBuilt ? html`<p>The newest commit is built again on the newer base images. Volumes get a snapshot before their service is updated.</p>` : ''),
    command: () => `pontoon updates apply ${services.map(quote).join(' ')} --stack ${argumentOf(open)}`,
    edit: () => (isBuilt ? { rebuild: services } : { update: services }),
  });
}

/** @param {OpenStack} open @param {CheckedImage[]} images */
function scheduleSection(open, images) {
  const { spec: { updates }, status } = open.stack;
  const nextRun = status?.updates?.nextRun;
  const content = !updates ? note('Automatic updates are off.') : facts([
    ['Schedule', mono(`${updates.schedule} (${updates.timeZone ?? 'UTC'})`)],
    ['Next run', nextRun && date(Date.parse(nextRun) / 1000)],
    ['Services', servicesOf(images.filter((image) => image.isScheduled)).join(', ') || 'None'],
  ]);
  const buttons = [actionButton(schedule(open, images)), updates ? actionButton(turnOff(open)) : ''];
  return section('Automatic updates', content, open.mayEdit ? buttons : undefined);
}

/** @param {OpenStack} open @param {CheckedImage[]} images @returns {Action} */
function schedule(open, images) {
  const present = open.stack.spec.updates;
  const optional = servicesOf(images.filter((image) => image.hasData || image.isHeld));
  /** @type {Values} */
  const values = { schedule: present?.schedule ?? '0 4 * * *', timeZone: present?.timeZone ?? '' };
  const ticked = Object.fromEntries(optional.map((service) => [service, present?.include?.includes(service) ? 'true' : '']));
  const chosen = () => {
    const include = optional.filter((service) => ticked[service]);
    return { include, exclude: (present?.exclude ?? []).filter((service) => !include.includes(service)) };
  };
  const options = () => [
    ...(values.timeZone ? [` --time-zone ${quote(values.timeZone)}`] : []),
    ...Object.entries(chosen()).flatMap(([option, services]) => services.map((service) => ` --${option} ${quote(service)}`)),
  ].join('');
  return withPlan(open, {
    hasPlan: false, label: present ? 'Change schedule' : 'Set a schedule', verb: 'Save', title: `Update ${open.name} automatically`,
    body: () => html`${beside(field('Schedule', values, 'schedule', { isRequired: true, isFirst: true, hint: 'In cron format.' }),
        field('Time zone', values, 'timeZone', { example: 'UTC' }))}
      <p>A failed update is rolled back. A service with data is only updated if you choose it, and its volumes get a snapshot first.</p>
      ${optional.map((service) => tick(`Also update ${service}`, ticked, service))}`,
    command: () => `pontoon updates schedule ${quote(values.schedule)}${options()} --stack ${argumentOf(open)}`,
    edit: () => ({ schedule: { schedule: values.schedule, timeZone: values.timeZone, ...chosen() } }),
    done: () => `${open.name} is updated automatically`,
  });
}

/** @param {OpenStack} open @returns {Action} */
const turnOff = (open) => withPlan(open, {
  hasPlan: false, label: 'Turn off', title: `Turn off automatic updates for ${open.name}?`,
  command: () => `pontoon updates schedule --off --stack ${argumentOf(open)}`,
  edit: () => ({ schedule: null }),
  done: () => 'Automatic updates are off',
});
