// An object as YAML, and its editor.

import { request, textOf } from '../api/http.js';
import { kubectl, listPathOf, may, pathOf } from '../api/kube.js';
import { link } from '../api/live.js';
import { count } from '../core/format.js';
import { focusSoon, load } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { linkOpen, route } from '../core/route.js';
import { isWritable } from '../parts/dialog.js';
import { discard, drafts, editor } from '../parts/editor.js';
import { mark } from '../parts/icons.js';
import { awaited, copy, failure, iconButton } from '../parts/pieces.js';
import { reviewDraft } from './edit.js';

/** @import { Lists, Ref } from '../api/types.js' */

const YAML = 'application/yaml';
const LINES_MAX = 1500;

/** @param {string} path Of an object, or of a list of one. @param {AbortSignal} [signal] */
async function read(path, signal) {
  const body = await textOf(await request(path, { headers: { Accept: YAML }, signal }));
  const text = /^items:\n((?:(?:[ -].*)?\n)*)/m.exec(body)?.[1].replace(/^[ -] /gm, '') ?? body;
  return text.replace(/^metadata:\n(?:(?: .*)?\n)*/m, (metadata) => metadata.replace(/^ {2}managedFields:.*\n(?: {2}[ -].*\n)*/m, ''));
}

/** The cluster writes the status, and ignores it in an update. @param {string} text */
const withoutStatus = (text) => text.replace(/^status:.*\n?(?:(?: .*)?\n)*/m, '');

/** @param {Ref & Pick<Lists['apps'], 'swarm'>} ref */
function stackWarning({ swarm, namespace }) {
  if (!swarm?.stack) return '';
  const file = linkOpen({ kind: 'Stack', namespace, name: swarm.stack }, { tab: 'file' });
  return html`<p>${mark('warning', `The next deploy of ${swarm.stack} undoes this edit.`)} To keep it, change <a href=${file}>the stack’s file</a>.</p>`;
}

/** @param {Ref} ref */
export function yaml(ref) {
  const path = pathOf(ref);
  const draft = drafts.get(path);
  const { value, error, reload } = load(`yaml ${path}`, (signal) =>
    read(link.cluster?.noQuorum ? listPathOf(ref) : path, signal), 3000);
  const mayEdit = may('patch', ref);
  if (draft) {
    const save = () => reviewDraft(ref, draft, {
      label: 'Save', title: `Save ${ref.name}?`,
      body: () => stackWarning(ref),
      command: () => kubectl('edit', ref),
      edit: () => ({ base: draft.base, change: { yaml: draft.text } }),
      done() {
        discard(path);
        reload();
        return `Saved ${ref.name}`;
      },
    });
    return html`<div class="toolbar">
        <button class="primary" title=${kubectl('edit', ref)} ?disabled=${!isWritable() || draft.text === draft.base} @click=${save}>Check and save</button>
        <button @click=${() => discard(path)}>Discard</button>
      </div>${stackWarning(ref)}${failure(draft.error)}${editor('YAML', draft)}`;
  }
  if (value === undefined) return awaited(error);
  const edit = () => beginEdit(path, withoutStatus(value));
  return html`<div class="toolbar">
      ${mayEdit ? html`<button title=${kubectl('edit', ref)} ?disabled=${!isWritable()} @click=${edit}>Edit</button>` : ''}
      <span class="end"><code class="desktop">${kubectl('get', ref)} -o yaml</code>${iconButton('copy', 'Copy the YAML', () => copy(value))}</span>
    </div><div class="source" tabindex="0" role="group" aria-label="YAML">${highlighted(value)}</div>`;
}

/** Makes a draft, and puts the cursor at its start. @param {string} key @param {string} text */
export function beginEdit(key, text) {
  drafts.set(key, { base: text, text, owner: route.params.open });
  focusSoon('#detail .editor');
  requestAnimationFrame(() => {
    const field = /** @type {HTMLTextAreaElement} */ (document.querySelector('#detail .editor'));
    field.setSelectionRange(0, 0);
    field.scrollTop = 0;
  });
}

/** @param {string} text */
export function highlighted(text) {
  const lines = text.trimEnd().split('\n');
  const shown = lines.slice(0, LINES_MAX).map((line) => {
    const key = /^[ -]*[\w./"-]+:(?= |$)/.exec(line.slice(0, 400))?.[0] ?? '';
    return html`<div><span>${key}</span>${cut(line.slice(key.length), 2000)}</div>`;
  });
  const rest = lines.length - LINES_MAX;
  return rest > 0 ? [...shown, html`<p class="note">Copy or edit it to see ${count(rest, 'more line')}.</p>`] : shown;
}
