// What an app's autoscaler measures, and why it does not scale.

import { requestJson } from '../api/http.js';
import { load } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { mark } from '../parts/icons.js';

/** @import { Lists, Ref } from '../api/types.js' */
/** @typedef {{averageUtilization?: number, averageValue?: string}} Value */
/** @typedef {{name: string, container?: string, target?: Value, current?: Value}} Resource */
/** @typedef {{resource?: Resource, containerResource?: Resource}} Metric */
/** @typedef {{type: string, status: string, reason?: string, message?: string}} Condition */
/**
 * @typedef {object} Autoscaler
 * @property {{scaleTargetRef: {apiVersion?: string, kind: string, name: string}, metrics?: Metric[]}} spec
 * @property {{currentMetrics?: Metric[] | null, conditions?: Condition[]}} [status]
 */

/** Without the permission to list autoscalers, it has only the bounds. @param {Lists['apps']} app */
export function autoscaler(app) {
  if (!app.autoscale) return undefined;
  const found = autoscalerOf(app);
  const current = resources(found?.status?.currentMetrics);
  const hindrance = found?.status?.conditions?.find(({ type, status, reason }) =>
    (type === 'ScalingLimited' ? status === 'True' && reason === 'TooManyReplicas' : status === 'False'));
  return html`${app.autoscale.min} to ${app.autoscale.max} replicas
    ${resources(found?.spec.metrics).map((wanted) => html`<div>${measure(wanted, current)}</div>`)}
    ${hindrance && html`<div>${mark('warning', hindrance.type === 'ScalingLimited'
      ? 'The current load needs more replicas than the maximum' : `Unable to scale: ${cut(hindrance.message ?? '', 500)}`)}</div>`}`;
}

/** @param {Ref} app */
function autoscalerOf({ kind, namespace, name }) {
  const path = `/apis/autoscaling/v2/namespaces/${encodeURIComponent(namespace)}/horizontalpodautoscalers?resourceVersion=0`;
  const { value } = load(path, (signal) => /** @type {Promise<{items: Autoscaler[]}>} */ (requestJson(path, { signal })), 15_000);
  return value?.items.find(({ spec: { scaleTargetRef: target } }) =>
    target.kind === kind && target.name === name && !target.apiVersion?.includes('.'));
}

/** @param {Metric[] | null | undefined} metrics */
const resources = (metrics) => (metrics ?? []).flatMap((metric) => metric.resource ?? metric.containerResource ?? []);

/** @param {Resource} wanted @param {Resource[]} measured */
function measure({ name, container, target }, measured) {
  const isShare = target?.averageUtilization !== undefined;
  const words = (/** @type {Value | undefined} */ value) =>
    (isShare && value?.averageUtilization !== undefined ? `${value.averageUtilization}% of the request` : value?.averageValue);
  const used = words(measured.find((its) => its.name === name && its.container === container)?.current);
  return `${name === 'cpu' ? 'CPU' : 'Memory'}${container ? ` of ${container}` : ''}: ${used ?? 'not measured'}; the target is ${words(target)}`;
}
