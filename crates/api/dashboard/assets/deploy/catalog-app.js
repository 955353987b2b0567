// The form of an app from a catalog. The manager generates its secrets and files, and says which
// grants it needs.

import { requestJson } from '../api/http.js';
import { inNamespace } from '../api/kube.js';
import { flags } from '../core/format.js';
import { load, pause } from '../core/frame.js';
import { html } from '../core/html.js';
import { difference } from '../parts/editor.js';
import { field, HOST_PATTERN, more } from '../parts/form.js';
import { awaited } from '../parts/pieces.js';
import { envFlags, variableNames } from '../parts/variables.js';
import { nameAfter, placeFields, placeOf, proposeDeploy, variablesField } from './stacks.js';

/** @import { Values } from '../parts/form.js' */
/** @import { Source } from './deploy.js' */
/** @typedef {{name: string, source: string, title: string, description: string, version: string, tags: string[], links: Record<string, string>}} CatalogEntry */
/** `hosts` and `generated` are names of variables. @typedef {{text: string, config: string, hosts: string[], generated: string[]}} CatalogDetails */

/** The selection changes with each keystroke of a search. */
const TYPING_MS = 150;

/** @param {CatalogEntry} app */
function about({ title, version, description, tags, links }) {
  const web = Object.entries(links).filter(([, url]) => /^https?:\/\//.test(url));
  return html`<p class="long"><b>${title}</b> ${version}. ${description}
    <small>${tags.join(', ')}</small>
    ${web.map(([purpose, url]) => html` <a href=${url} target="_blank" rel="noreferrer">${purpose}</a>`)}</p>`;
}

/** @param {Values} values @param {CatalogEntry} app @returns {Source} */
export function fromCatalogApp(values, app) {
  const { value: details, error } = load(`catalog app ${app.name}`, async (signal) => {
    await pause(TYPING_MS, signal);
    return /** @type {Promise<CatalogDetails>} */ (requestJson(`/pontoon/v1/projects/catalog/${encodeURIComponent(app.name)}`, { signal }));
  }, 60_000);
  const top = html`${about(app)}${placeFields(values, nameAfter(app.name))}`;
  const command = `pontoon deploy${flags({ template: app.name, name: values.name })}${inNamespace(values.namespace)}`;
  if (!details) return { fields: html`${top}${awaited(error)}`, command, isEmpty: true, run: async () => undefined };

  const [main, ...others] = details.hosts;
  const keyOf = (/** @type {string} */ variable) => `${app.name}-${variable}`;
  const chosen = others.filter((name) => values[keyOf(name)]);
  const template = { name: app.name, hosts: main ? [values.host] : [], variables: Object.fromEntries(chosen.map((name) => [name, values[keyOf(name)]])) };
  const { view, review, run } = proposeDeploy(placeOf(values, nameAfter(app.name)), Boolean(!main || values.host) && { source: { template }, envFile: values.variables });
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
      ${view}`,
    command: command + flags({ host: main && values.host }) + envFlags([...variableNames(values.variables), ...chosen])
      + (review?.grants ?? []).map((grant) => flags({ grant })).join(''),
    run,
  };
}
