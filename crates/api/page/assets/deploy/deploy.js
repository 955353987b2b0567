// The dialog that deploys a template, an image, a file or a repository.

import { knowsRules, may, stackRef } from '../api/kube.js';
import { afterDraw, asError, keep, loading, redraw } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { route } from '../core/route.js';
import { close, inShell, isWritable } from '../parts/dialog.js';
import { failure, toggle } from '../parts/pieces.js';
import { fromFile } from './file.js';
import { fromGit, fromImage, fromTemplate } from './stacks.js';

/** @import { View } from '../core/html.js' */
/** @import { Values } from '../parts/form.js' */
/**
 * What a source shows, and what its button does.
 * @typedef {{fields: View, command: string, label?: string, isEmpty?: boolean, run: () => Promise<unknown>}} Source
 */

/** @type {Record<string, (values: Values) => Source>} */
const SOURCES = { Template: fromTemplate, Image: fromImage, File: fromFile, Git: fromGit };
/** The one that was used last. */
let chosen = 'File';

export function deploy() {
  if (!knowsRules('default')) return loading;
  // All but a file become a stack.
  const titles = may('create', stackRef('')) ? Object.keys(SOURCES) : ['File'];
  const title = titles.includes(chosen) ? chosen : 'File';
  const form = keep('deploy', () => {
    afterDraw(() => /** @type {HTMLElement | null} */ (document.querySelector('dialog :is(.editor, input)'))?.focus());
    const values = Object.fromEntries(Object.keys(SOURCES).map((its) => [its, { namespace: route.params.ns ?? 'default' }]));
    return /** @type {{values: Record<string, Values>, isBusy?: boolean, error?: Error}} */ ({ values });
  });
  const source = SOURCES[title](form.values[title]);
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (form.isBusy) return;
    Object.assign(form, { isBusy: true, error: undefined });
    redraw();
    await source.run().catch((error) => (form.error = asError(error)));
    form.isBusy = false;
    redraw();
  };
  const choose = (/** @type {string} */ other) => {
    [chosen, form.error] = [other, undefined];
    redraw();
  };
  return html`<form @submit=${submit} @input=${redraw} @change=${redraw}>
    <header><h2>Deploy</h2>${titles.length > 1 ? html`<div class="segments" role="group" aria-label="Source">
      ${titles.map((its) => toggle(its, its === title, () => choose(its)))}</div>` : ''}</header>
    ${keyed(title, source.fields)}
    ${inShell(source.command)}
    <footer>${failure(form.error)}<button type="button" @click=${close}>Cancel</button>
      <button class="primary" aria-busy=${Boolean(form.isBusy)} ?disabled=${source.isEmpty || !isWritable()}>${source.label ?? 'Deploy'}</button></footer>
  </form>`;
}
