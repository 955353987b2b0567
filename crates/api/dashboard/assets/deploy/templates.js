// The template picker. It searches template files and the apps of catalogs in one list.

import { requestJson } from '../api/http.js';
import { count, number } from '../core/format.js';
import { load } from '../core/frame.js';
import { current, html, repeat, valueOf } from '../core/html.js';
import { awaited } from '../parts/pieces.js';
import { fromCatalogApp } from './catalog-app.js';
import { placeFields } from './stacks.js';
import { fromTemplateFile } from './template-file.js';

/** @import { Template } from '../api/types.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { CatalogEntry } from './catalog-app.js' */
/** @import { Source } from './deploy.js' */
/** @typedef {{template: Template | CatalogEntry, names: string, words: string}} Indexed */

/** Every keystroke in the form draws the list again. */
const SHOWN_MAX = 60;
/** A longer list scrolls. */
const FEW_MAX = 9;

/** @param {string} namespace @param {AbortSignal} signal @returns {Promise<Indexed[]>} */
async function readIndex(namespace, signal) {
  /** @type {{templates: Template[], catalog?: CatalogEntry[]}} */
  const { templates, catalog = [] } = await requestJson(`/ui/templates?${new URLSearchParams({ namespace })}`, { signal });
  return [...templates, ...catalog].map((template) => {
    const names = `${template.name} ${template.title}`.toLowerCase();
    const tags = 'tags' in template ? template.tags.join(' ') : '';
    return { template, names, words: `${names} ${template.description} ${tags}`.toLowerCase() };
  });
}

/** The templates that have all the words, starting with those that have them in their name. @param {Indexed[]} index */
function search(index, query = '') {
  const words = query.toLowerCase().split(/\s+/);
  const hasAll = (/** @type {string} */ text) => words.every((word) => text.includes(word));
  return index.filter((its) => hasAll(its.words))
    .sort((a, b) => Number(hasAll(b.names)) - Number(hasAll(a.names))).map((its) => its.template);
}

/** Enter must not deploy whatever is listed first. @param {Values} values */
const searchField = (values) => html`<div class="entry"><label class="unseen" for="field-search">Search templates</label>
  <input id="field-search" type="search" placeholder="Search by name, description or tag" autocomplete="off" spellcheck="false"
    .value=${current(values.search ?? '')} @input=${(/** @type {Event} */ event) => (values.search = valueOf(event))}
    @keydown=${(/** @type {KeyboardEvent} */ event) => event.key === 'Enter' && event.preventDefault()}></div>`;

/** @param {Values} values @returns {Source} */
export function fromTemplate(values) {
  // All namespaces have the same ones, so they are not read again for another.
  const { value: index, error } = load('templates', (signal) => readIndex(values.namespace, signal), 60_000);
  const nothing = { command: 'pontoon template ls', isEmpty: true, run: async () => undefined };
  if (!index) return { ...nothing, fields: html`${awaited(error)}${error && placeFields(values, '')}` };

  const found = search(index, values.search);
  const shown = found.slice(0, SHOWN_MAX);
  const template = shown.find((its) => its.name === values.template) ?? shown.at(0);
  const source = !template ? { ...nothing, fields: '' } : 'text' in template ? fromTemplateFile(values, template) : fromCatalogApp(values, template);

  const option = (/** @type {Template | CatalogEntry} */ its) => html`<label>
    <input type="radio" name="template" .checked=${current(its === template)} @input=${() => (values.template = its.name)}>
    <b>${its.title}</b><small>${its.description}${its.source === 'built-in' ? '' : ` From ${its.source}.`}</small></label>`;
  const summary = found.length > shown.length ? `Showing ${number(shown.length)} of ${count(found.length, 'template')}. Search to find the others.`
    : count(found.length, 'template');
  return {
    ...source,
    fields: html`${searchField(values)}
      <fieldset class=${index.length > FEW_MAX ? 'options many' : 'options'}><legend class="unseen">Template</legend>
        ${repeat(shown, (its) => its.name, option)}</fieldset>
      <p class="note" aria-live="polite">${summary}${index.every((its) => 'text' in its.template)
        ? html`. To get hundreds more, add a catalog with <code>pontoon template add</code>.` : ''}</p>
      ${source.fields}`,
  };
}
