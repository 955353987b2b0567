// The events of an object, and of its pods if it is an app.

import { requestJson } from '../api/http.js';
import { inNamespace, isInGroupOf } from '../api/kube.js';
import { number, seconds } from '../core/format.js';
import { load, loading } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { shape } from '../parts/icons.js';
import { ago, command, failure } from '../parts/pieces.js';
import { podsOf } from './pods.js';

/** @import { Ref, Row } from '../api/types.js' */
/**
 * @typedef {{type?: string, reason?: string, message?: string, count?: number, lastTimestamp?: string,
 *   eventTime?: string, involvedObject: Ref & {apiVersion?: string}, metadata: {creationTimestamp: string}}} KubeEvent
 */

const PODS_MAX = 4;
const EVENTS_MAX = 100;

/** @param {KubeEvent} event */
const timeOf = (event) => seconds(event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp) ?? 0;

/** @param {Ref} ref */
function eventsOf({ kind, namespace, name }) {
  const fieldSelector = `involvedObject.kind=${kind.split('.')[0]},involvedObject.name=${name}`;
  const query = new URLSearchParams({ fieldSelector, resourceVersion: '0' });
  const path = `/api/v1${namespace && `/namespaces/${encodeURIComponent(namespace)}`}/events?${query}`;
  return load(path, (signal) => /** @type {Promise<{items: KubeEvent[]}>} */ (requestJson(path, { signal })));
}

/** @param {Ref | Row} of @param {boolean} [isEvidence] Then only the last warnings, if there are any. */
export function events(of, isEvidence) {
  const pods = 'desired' in of ? podsOf(of).rows : [];
  const lists = [of, ...pods.slice(0, PODS_MAX)].map(eventsOf);
  const isOwn = (/** @type {KubeEvent} */ event) => isInGroupOf(of.kind, event.involvedObject.apiVersion ?? '');
  const all = lists.flatMap((list) => list.value?.items ?? []).filter(isOwn).sort((a, b) => timeOf(b) - timeOf(a));
  const warnings = all.filter((event) => event.type === 'Warning');
  const shown = isEvidence ? (warnings.length ? warnings : all).slice(0, 4) : all.slice(0, EVENTS_MAX);
  const entry = (/** @type {KubeEvent} */ event) => html`<li><time>${ago(timeOf(event))}</time>
    ${event.type === 'Warning' ? shape('warning') : html`<span class="dot"></span>`}
    <div><b>${cut(event.reason ?? '', 200)}</b> <span class="quiet">${[
      event.involvedObject.name !== of.name && event.involvedObject.name,
      (event.count ?? 0) > 1 && `${number(event.count ?? 0)} times`].filter(Boolean).join(' · ')}</span>
      <p>${cut(event.message ?? '', 2000)}</p></div></li>`;
  const list = html`${failure(lists[0].error)}<ol class="timeline">${shown.map(entry)}</ol>`;
  if (isEvidence) return list;
  if (!lists[0].value && !lists[0].error) return loading;
  return html`${shown.length || !lists[0].value ? list : html`<p class="note">No recent events.</p>`}
    ${pods.length > PODS_MAX ? html`<p class="note">Showing events for the ${PODS_MAX} least healthy pods.</p>` : ''}
    ${command(`kubectl events --for ${of.kind.toLowerCase()}/${of.name}${inNamespace(of.namespace)}`)}`;
}
