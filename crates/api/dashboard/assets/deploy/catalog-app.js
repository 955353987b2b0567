// The form of an app from a catalog. The manager generates its secrets and files, and says which
// grants it needs.

import { requestJson } from '../api/http.js';
import { inNamespace } from '../api/kube.js';
import { deployChange } from '../api/stacks.js';
import { flags } from '../core/format.js';
import { keep, load, pause } from '../core/frame.js';
import { current, html } from '../core/html.js';
import { difference } from '../parts/editor.js';
import { field, HOST_PATTERN, more } from '../parts/form.js';
import { mark } from '../parts/icons.js';
import { awaited } from '../parts/pieces.js';
import { envFlags, parseVariables, variableNames } from '../parts/variables.js';
import { propose } from '../stack/plan.js';
import { nameAfter, placeFields, placeOf, showStack, variablesField } from './stacks.js';
import { oldVolume } from './template-file.js';

/** @import { StackName, Version, WriteOptions } from '../api/stacks.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */
/** @typedef {{name: string, source: string, title: string, description: string, version: string, tags: string[], links: Record<string, string>}} CatalogEntry */
/** `hosts` and `generated` are names of variables. @typedef {{text: string, config: string, hosts: string[], generated: string[]}} CatalogDetails */
/** What the manager has found in the template, and the grants that the user has approved. @typedef {{notes: string[], needed: string[], approved: Set<string>}} Review */

/** The selection changes with each keystroke of a search. */
const TYPING_MS = 150;

/** @param {string} app */
const pathOf = (app) => `/pontoon/v1/projects/catalog/${encodeURIComponent(app)}`;

/** @param {CatalogEntry} app */
function about({ title, version, description, tags, links }) {
  const web = Object.entries(links).filter(([, url]) => /^https?:\/\//.test(url));
  return html`<p class="long"><b>${title}</b> ${version}. ${description}
    <small>${tags.join(', ')}</small>
    ${web.map(([purpose, url]) => html` <a href=${url} target="_blank" rel="noreferrer">${purpose}</a>`)}</p>`;
}

/** @param {Review} review */
const noteList = ({ notes }) => (notes.length ? html`<div class="caution long" role="group" aria-label="Warnings">
  ${notes.map((text) => html`<p>${mark('warning', text)}</p>`)}</div>` : '');

/** The browser does not submit the form until each box is ticked. @param {Review} review */
function grantFields({ needed, approved }) {
  if (!needed.length) return '';
  return html`<div class="caution" role="group" aria-label="Grants">
    <p>${mark('warning', 'This template needs access outside its stack. Only allow it if you trust the template.')}</p>
    ${needed.map((grant) => html`<label class="tick"><input type="checkbox" required .checked=${current(approved.has(grant))}
      @input=${() => approved.delete(grant) || approved.add(grant)}>Allow <code class="long">${grant}</code></label>`)}</div>`;
}

/**
 * @param {string} app @param {StackName} stack @param {{hosts: string[], variables: Record<string, string>}} inputs
 * @param {Review} review @param {WriteOptions} options
 */
async function write(app, stack, inputs, review, options) {
  const json = { ...inputs, spec: { version: { semantics: 'compose' } }, oldVolume: await oldVolume(stack) };
  const query = new URLSearchParams({ namespace: stack.namespace, stack: stack.name });
  /** @type {{version: Version, missingGrants: string[], notes?: string[]}} */
  const { version, missingGrants, notes = [] } = await requestJson(`${pathOf(app)}?${query}`, { method: 'POST', json });
  const hasNewNote = notes.some((text) => !review.notes.includes(text));
  Object.assign(review, { notes, needed: missingGrants });
  if (!options.isDryRun && !missingGrants.every((grant) => review.approved.has(grant))) {
    throw new Error('This template needs grants. Review them above, then deploy again.');
  }
  // The user may have pressed Enter before the plan arrived.
  if (!options.isDryRun && hasNewNote) throw new Error('This template has a warning. Read it above, then deploy again.');
  return deployChange(stack, (spec) => Object.assign(spec, { version, grants: missingGrants }), { ...options, isNew: true });
}

/** @param {Values} values @param {CatalogEntry} app @returns {Source} */
export function fromCatalogApp(values, app) {
  const { value: details, error } = load(`catalog app ${app.name}`, async (signal) => {
    await pause(TYPING_MS, signal);
    return /** @type {Promise<CatalogDetails>} */ (requestJson(pathOf(app.name), { signal }));
  }, 60_000);
  const review = keep(`review of ${app.name}`, () => /** @type {Review} */ ({ notes: [], needed: [], approved: new Set() }));
  const stack = () => placeOf(values, nameAfter(app.name));
  const top = html`${about(app)}${placeFields(values, nameAfter(app.name))}`;
  const command = `pontoon deploy${flags({ template: app.name, name: values.name })}${inNamespace(values.namespace)}`;
  if (!details) return { fields: html`${top}${awaited(error)}`, command, isEmpty: true, run: async () => undefined };

  const [main, ...others] = details.hosts;
  const keyOf = (/** @type {string} */ variable) => `${app.name}-${variable}`;
  const chosen = others.filter((name) => values[keyOf(name)]);
  const inputs = () => ({
    hosts: main ? [values.host] : [],
    variables: { ...parseVariables(values.variables), ...Object.fromEntries(chosen.map((name) => [name, values[keyOf(name)]])) },
  });
  const { view, run } = propose(async (options) => write(app.name, stack(), inputs(), review, options), Boolean(!main || values.host) && [app.name, values]);
  return {
    fields: html`${top}
      ${main ? field('Domain', values, 'host', {
        isRequired: true, pattern: HOST_PATTERN, example: 'app.example.com',
        hint: others.length ? 'This app also uses subdomains of it, which the plan lists. Point all of them at your server.' : undefined,
      }) : ''}
      ${details.generated.length ? html`<p class="note">Generated passwords and keys appear in the stack’s Variables tab. If the template’s files have fixed ones, replace them in Custom settings.</p>` : ''}
      ${others.length ? more('Other domains', others.map((name) => field(name, values, keyOf(name), { pattern: HOST_PATTERN }))) : ''}
      ${more('Custom settings', variablesField(values))}
      ${more('The template’s files', difference('', details.text.trimEnd()), difference('', details.config.trim()))}
      ${noteList(review)}${grantFields(review)}${view}`,
    command: command + flags({ host: main && values.host }) + envFlags([...variableNames(values.variables), ...chosen])
      + review.needed.map((grant) => flags({ grant })).join(''),
    run: () => run().then(() => showStack(stack())),
  };
}
