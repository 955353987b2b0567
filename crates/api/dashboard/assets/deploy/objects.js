// Converts a manifest or a Compose file to objects, tries each, and applies them one by one.

import { Refusal, request, requestJson } from '../api/http.js';
import { count } from '../core/format.js';
import { asError, redraw } from '../core/frame.js';
import { html } from '../core/html.js';
import { go, linkTo } from '../core/route.js';
import { close } from '../parts/dialog.js';
import { mark } from '../parts/icons.js';
import { fullName, tell } from '../parts/pieces.js';

/** @import { Converted, Ref, State } from '../api/types.js' */
/** @import { Input, Plan } from './file.js' */
/** @typedef {Converted['objects'][number] & {state?: State, words?: string}} Step */

/** @param {Step} step */
function line({ object, state = 'unknown', words = 'waiting' }) {
  const { namespace = '', name = '', annotations } = /** @type {Partial<Ref> & {annotations?: Record<string, string>}} */ (object.metadata ?? {});
  return html`<li>${fullName({ kind: '', namespace, name, title: annotations?.['pontoon.io/docker-name'] })} <small>${String(object.kind)}</small>${mark(state, words)}</li>`;
}

/** @param {Step} step @param {boolean} isCheck */
const send = ({ path, object }, isCheck) => request(
  `${path}?fieldManager=pontoon-ui&force=true&fieldValidation=Strict${isCheck ? '&dryRun=All' : ''}`,
  { method: 'PATCH', json: object, headers: { 'Content-Type': 'application/apply-patch+yaml' } });

/** The fields in which a pod names an object that must exist, by that object's kind. @type {Record<string, string>} */
const POD_FIELDS = { ServiceAccount: 'serviceAccountName', PriorityClass: 'priorityClassName', RuntimeClass: 'runtimeClassName' };

/** Whether a dry run failed for lack of an earlier object, which a dry run doesn't create. @param {unknown} error @param {Step} step @param {Step} earlier */
function waitsFor(error, { path, object }, earlier) {
  if (!(error instanceof Refusal) || earlier.state !== 'fine') return false;
  const kind = String(earlier.object.kind);
  const name = earlier.path.split('/').pop() ?? '';
  if (kind === 'Namespace') return error.status === 404 && path.includes(`/namespaces/${name}/`);
  if (kind === 'Network') return error.causes.some(({ reason }) => reason === 'NetworkNotFound') && JSON.stringify(object).includes(name);
  return error.status === 403 && /** @type {Record<string, unknown> | undefined} */ (object.spec)?.[POD_FIELDS[kind]] === name;
}

/** @param {Input} json @param {(plan: Plan) => void} show Gets the plan while its objects are still being tried. */
export async function checkObjects(json, show) {
  /** @type {Converted} */
  const { objects, warnings } = await requestJson('/ui/objects', { method: 'POST', json });
  /** @type {Step[]} */
  const steps = objects;
  show({
    get label() {
      return steps.every(({ state }) => state && state !== 'failing') ? `Deploy ${count(steps.length, 'object')}` : undefined;
    },
    view: () => html`<ul class="names">${steps.map(line)}${warnings.map((warning) => html`<li>${mark('warning', warning)}</li>`)}</ul>`,
    apply: () => apply(steps),
  });
  for (const step of steps) {
    try {
      const { status } = await send(step, true);
      Object.assign(step, status === 201 ? { state: 'fine', words: 'new' } : { state: 'warning', words: 'exists, will be updated' });
    } catch (error) {
      Object.assign(step, steps.some((earlier) => waitsFor(error, step, earlier))
        ? { state: 'fine', words: 'new; checked when it is deployed' } : { state: 'failing', words: asError(error).message });
    }
    redraw();
  }
}

/** @param {Step[]} steps */
async function apply(steps) {
  for (const step of steps) {
    try {
      await send(step, false);
      Object.assign(step, { state: 'fine', words: 'deployed' });
      redraw();
    } catch (error) {
      Object.assign(step, { state: 'failing', words: asError(error).message });
      throw new Error('The deploy stopped at this object. Only the objects before it were deployed.', { cause: error });
    }
  }
  close();
  go(linkTo('apps'));
  tell(`Deployed ${count(steps.length, 'object')}`);
}
