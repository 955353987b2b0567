// The recent runs of a stack's scheduled jobs.

import { requestJson } from '../api/http.js';
import { may, pathOf } from '../api/kube.js';
import { date, duration, now, seconds } from '../core/format.js';
import { load } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkOpen, linkTo } from '../core/route.js';
import { note, section, table } from '../detail/frame.js';
import { mark } from '../parts/icons.js';
import { ago, awaited, nameOf, none } from '../parts/pieces.js';

/** @import { Lists } from '../api/types.js' */
/**
 * @typedef {{metadata: {name: string, creationTimestamp: string, ownerReferences?: {kind: string, name: string}[]},
 *   status?: {startTime?: string, conditions?: {type: string, status: string, lastTransitionTime?: string}[]}}} Job
 */

const RUNS_MAX = 5;
/** Each is a value in the label selector. */
const JOBS_MAX = 20;

/** @param {Lists['stacks']} stack @param {Lists['apps'][]} services */
export function jobRuns({ namespace, name }, services) {
  const scheduled = services.filter((service) => service.schedule).slice(0, JOBS_MAX);
  if (!scheduled.length) {
    return section('Job runs', note(html`No scheduled jobs. To add one, give a service <code>mode: replicated-job</code> and
      the label <code>pontoon.schedule: "0 3 * * *"</code>, both under <code>deploy</code>.`));
  }
  const jobs = { kind: 'Job', namespace, name: '' };
  if (!may('list', jobs)) return '';
  const labelSelector = `pontoon.io/docker-service in (${scheduled.map((service) => service.name).sort().join()})`;
  const path = `${pathOf(jobs)}?${new URLSearchParams({ labelSelector, resourceVersion: '0' })}`;
  const { value, error } = load(path, (signal) => /** @type {Promise<{items: Job[]}>} */ (requestJson(path, { signal })));
  if (!value) return section('Job runs', awaited(error));

  const newestFirst = value.items.toSorted((a, b) => b.metadata.creationTimestamp.localeCompare(a.metadata.creationTimestamp));
  const rows = scheduled.flatMap((service) => {
    const title = html`<a href=${linkOpen(service)}>${nameOf(service).replace(`${name}_`, '')}</a>`;
    const heading = html`${title} <code class="quiet unbroken" title="Schedule">${service.schedule}</code>`;
    const runs = newestFirst.filter((job) => job.metadata.ownerReferences?.some((owner) => owner.name === service.name));
    if (!runs.length) return [[heading, html`<span class="quiet">No runs yet</span>`, none, none, '']];
    return runs.slice(0, RUNS_MAX).map((job, at) => [at ? title : heading, ...runCells(service, job)]);
  });
  return section('Job runs', table(['Job', 'Result', 'Started', 'Took', ''], rows));
}

/** @param {Lists['apps']} service @param {Job} job */
function runCells(service, { metadata, status }) {
  const end = status?.conditions?.find((its) => its.status === 'True' && ['Complete', 'Failed'].includes(its.type));
  const started = seconds(status?.startTime ?? metadata.creationTimestamp) ?? now();
  const result = !end ? mark('pending', 'Running') : end.type === 'Failed' ? mark('failing', 'Failed') : mark('fine', 'Succeeded');
  const ended = seconds(end?.lastTransitionTime);
  const until = ended ? new Date(1000 * (ended + 1)).toISOString() : '';
  const logs = linkTo('past/logs', { in: service.namespace, name: nameOf(service), since: now() - started < 86_400 ? '24h' : '30d', until });
  return [
    result,
    html`<time>${date(started).slice(5, 16)}</time> <span class="quiet unbroken">${ago(started, ' ago')}</span>`,
    duration((ended ?? now()) - started),
    may('get', { kind: 'Pod', namespace: service.namespace, name: '' }, 'log') ? html`<a href=${logs}>Logs</a>` : '',
  ];
}
