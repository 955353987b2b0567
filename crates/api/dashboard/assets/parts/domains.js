// The table of the host names that lead to an app or a stack.

import { may } from '../api/kube.js';
import { rowsOf } from '../api/live.js';
import { loading } from '../core/frame.js';
import { html } from '../core/html.js';
import { linkOpen } from '../core/route.js';
import { note, rowButtons, section, table } from '../detail/frame.js';
import { certificate, routesOf } from '../views/columns.js';
import { actionButton } from './dialog.js';
import { field, HOST_PATTERN } from './form.js';
import { mark } from './icons.js';
import { none, statusOf } from './pieces.js';

/** @import { Lists, Ref } from '../api/types.js' */
/** @import { Action } from './dialog.js' */
/** @import { Values } from './form.js' */
/** A host that a form has added, and can remove. @typedef {{host: string, target: string, remove?: Action}} Domain */

/** @param {Lists['hosts']} row */
export const hostLink = ({ host, certificate }) => (/^[\w.-]+$/.test(host)
  ? html`<a class="long" href="${certificate ? 'https' : 'http'}://${host}/" target="_blank" rel="noreferrer">${host}</a>`
  : host || '*');

/** @param {Values} values */
export const hostField = (values) => field('Domain', values, 'host', {
  isRequired: true, isFirst: true, pattern: HOST_PATTERN, example: 'app.example.com',
  hint: 'Every node serves this domain over HTTPS. Point your DNS record at one or more nodes.',
});

/** @param {Ref} of @param {Domain[]} own @param {string} elsewhere Where the others are from. @param {Action} [add] */
export function domainTable(of, own, elsewhere, add) {
  const { rows, asked } = rowsOf('itsDomains', 'hosts', { of, limit: 100, sort: 'host' });
  const seesHosts = may('list', { kind: 'Ingress', namespace: of.namespace, name: '' });
  const removal = (/** @type {string} */ host) => {
    const domain = own.find((its) => its.host === host);
    return rowButtons(domain?.remove ? actionButton(domain.remove, '', host) : '');
  };
  const cells = [
    ...rows.map((row) => [
      html`${hostLink(row)}${own.some(({ host }) => host === row.host) ? '' : html`<small>${elsewhere}</small>`}`,
      html`<a class="name" href=${linkOpen(row)} title=${row.cause}>${mark(row.state, statusOf(row))}</a>`,
      routesOf(row).join(', '), certificate(row), removal(row.host)]),
    ...own.filter(({ host }) => !rows.some((row) => row.host === host))
      .map(({ host, target }) => [html`<span class="long">${host}</span>`, seesHosts ? mark('pending', 'Not served yet') : none, target, none, removal(host)]),
  ];
  const content = cells.length ? table(['Host', 'Status', 'Routes to', 'Certificate', ''], cells) : note(seesHosts ? 'No domains yet.' : 'No domains added here.');
  const limit = seesHosts ? '' : note('To see the status and certificate of a domain, or domains from a Compose file, ask an administrator for the view role.');
  return section('Domains', asked ? html`${content}${limit}` : loading, add && actionButton(add));
}
