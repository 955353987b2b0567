// The dialog that deploys a template, an image, a file or a repository.

import { knowsRules, may, ownNamespace, stackRef } from '../api/kube.js';
import { afterDraw, asError, keep, loading, redraw } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { close, inShell, isWritable } from '../parts/dialog.js';
import { failure, toggle } from '../parts/pieces.js';
import { fromFile } from './file.js';
import { fromGit, fromImage } from './stacks.js';
import { fromTemplate } from './templates.js';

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
  const namespace = ownNamespace();
  if (!knowsRules(namespace)) return loading;
  const form = keep('deploy', () => {
    afterDraw(() => /** @type {HTMLElement | null} */ (document.querySelector('dialog :is(.editor, input)'))?.focus());
    const values = Object.fromEntries(Object.keys(SOURCES).map((its) => [its, { namespace }]));
    return /** @type {{values: Record<string, Values>, mayKeep?: boolean, isBusy?: boolean, error?: Error}} */ ({ values });
  });
  // All but a file become a stack. They stay while the roles of another namespace are read.
  form.mayKeep ||= may('create', stackRef({ namespace: form.values.File.namespace }));
  const titles = form.mayKeep ? Object.keys(SOURCES) : ['File'];
  const title = titles.includes(chosen) ? chosen : 'File';
  const source = SOURCES[title](form.values[title]);
  const drawn = JSON.stringify(form.values);
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (form.isBusy) return;
    // A press can come before the frame that follows the last key.
    if (drawn !== JSON.stringify(form.values)) return afterDraw(() => /** @type {HTMLFormElement} */ (event.target).requestSubmit());
    Object.assign(form, { isBusy: true, error: undefined });
    redraw();
    await source.run().catch((error) => (form.error = asError(error)));
    form.isBusy = false;
    redraw();
  };
  const choose = (/** @type {string} */ other) => {
    form.values[other].namespace = form.values[title].namespace;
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
