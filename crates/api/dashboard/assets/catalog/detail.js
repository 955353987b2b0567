// An open service, node, key or session of the catalog.

import { askConsul, consulAllows, stateOf, watch } from '../api/consul.js';
import { link } from '../api/live.js';
import { count, quote } from '../core/format.js';
import { loading } from '../core/frame.js';
import { cut, html } from '../core/html.js';
import { CLOSED, go, isCatalogOnly, linkWith } from '../core/route.js';
import { facts, head, labelTags, mono, scrolling, section, table, tags } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { mark } from '../parts/icons.js';
import { command, empty, failure, kindWord, refLink } from '../parts/pieces.js';
import { worstFirst } from '../parts/toolbar.js';
import { key } from './key.js';
import { keysBelow, worstStatus } from './rows.js';

/** @import { Check } from '../api/consul.js' */
/** @import { Ref } from '../api/types.js' */
/** @import { ConsulSession } from './rows.js' */
/**
 * @typedef {{Node: {Node: string, Address: string}, Checks: Check[], Service: {ID: string, Address: string,
 *   Port: number, Tags: string[] | null, Meta: Record<string, string> | null}}} Instance
 */

const SHOWN_MAX = 50;

/** @param {string} kind @param {string} name @param {string} [namespace] */
const linked = (kind, name, namespace = '') => refLink({ kind, namespace, name });

/** @param {Ref} ref */
export function detail(ref) {
  if (ref.kind === 'Key') return key(ref.name);
  return (ref.kind === 'Session' ? session : ref.kind === 'CatalogNode' ? node : service)(ref);
}

/** @param {Ref} ref @param {{value?: unknown, error?: Error}} watched */
const missing = (ref, { value, error }) => html`${head(html`<b>${cut(ref.name, 300)}</b>`, kindWord(ref))}
  ${failure(error) || (value === undefined ? loading : empty('Not found', 'It was removed, or your token doesn’t have permission to read it.'))}`;

/** @param {Check[]} checks */
function checkTable(checks) {
  const sorted = checks.map((check) => ({ ...check, state: stateOf(check.Status) })).sort(worstFirst);
  return table(['Status', 'Check', 'Output'], sorted.slice(0, SHOWN_MAX).map((check) =>
    [mark(check.state, check.Status), cut(check.Name, 200), mono(check.Output || check.Notes)]));
}

/** @param {Ref} ref */
function service(ref) {
  /** @type {{value?: Instance[] | null, error?: Error}} */
  const watched = watch(`health/service/${encodeURIComponent(ref.name)}`);
  if (!watched.value?.length) return missing(ref, watched);
  const instances = watched.value.map((its) => ({ ...its, state: stateOf(worstStatus(its.Checks)) })).sort(worstFirst);
  const passing = instances.filter(({ state }) => state === 'fine').length;
  const state = passing === instances.length ? 'fine' : instances.every((its) => its.state === 'failing') ? 'failing' : 'warning';
  const card = (/** @type {(typeof instances)[number]} */ { Node, Service, Checks, state }) => {
    const [namespace, , pod] = Service.ID.split('/');
    const isPod = !isCatalogOnly && pod && Service.Meta?.['external-source'] === 'kubernetes';
    return html`<div class="card"><header><h4>${cut(Service.ID, 200)}</h4>${mark(state, worstStatus(Checks))}</header>
      ${facts([
        ['Address', mono(`${Service.Address || Node.Address}:${Service.Port}`)],
        ['Pod', isPod ? linked('Pod', pod, namespace) : undefined],
        ['Node', linked(isPod && link.cluster?.nodes ? 'Node' : 'CatalogNode', Node.Node)],
        ['Tags', tags(Service.Tags)],
        ['Meta', labelTags(Service.Meta)],
      ])}${Checks.length ? checkTable(Checks) : ''}</div>`;
  };
  return html`${head(html`<b>${cut(ref.name, 300)}</b>`, html`${kindWord(ref)}${mark(state, `${passing}/${instances.length} passing`)}`)}
    ${scrolling(html`${section('Instances', instances.slice(0, SHOWN_MAX).map(card))}
      ${instances.length > SHOWN_MAX ? html`<p class="note">and ${count(instances.length - SHOWN_MAX, 'other')}</p>` : ''}
      ${command(`dig @127.0.0.1 -p 8600 ${quote(`${cut(ref.name, 300)}.service.consul`)} SRV`)}`)}`;
}

/** @param {Ref} ref */
function node(ref) {
  const name = encodeURIComponent(ref.name);
  /** @type {{value?: {Node: {Address: string, Meta: Record<string, string> | null}, Services: Record<string, {Service: string}>} | null}} */
  const watched = watch(`catalog/node/${name}`);
  /** @type {{value?: Check[] | null}} */
  const { value: checks } = watch(`health/node/${name}`);
  if (!watched.value) return missing(ref, watched);
  const { Node, Services } = watched.value;
  const services = [...new Set(Object.values(Services ?? {}).map((its) => its.Service))].slice(0, 200);
  return html`${head(html`<b>${cut(ref.name, 300)}</b>`, kindWord(ref))}${scrolling(html`
    ${section('Details', facts([
      ['Address', mono(Node.Address)],
      ['Services', html`<span class="tags">${services.map((its) => linked('CatalogService', its))}</span>`],
      ['Meta', labelTags(Node.Meta)],
    ]))}${checks?.length ? section('Checks', checkTable(checks)) : ''}`)}`;
}

/** @param {Ref} ref */
function session(ref) {
  const id = encodeURIComponent(ref.name);
  /** @type {{value?: ConsulSession[] | null, error?: Error}} */
  const watched = watch(`session/info/${id}`);
  const own = watched.value?.[0];
  if (!own) return missing(ref, watched);
  const held = keysBelow('').entries.value?.filter((entry) => entry.Session === own.ID);
  const destroy = {
    label: 'Invalidate', title: 'Invalidate this session?', isDangerous: true,
    body: () => html`<p>Keys held by this session will be ${own.Behavior === 'delete' ? 'deleted' : 'released'}, even if the owner is still running.</p>`,
    command: () => `curl -X PUT 127.0.0.1:8500/v1/session/destroy/${id}`,
    async run() {
      await askConsul(`session/destroy/${id}`, { method: 'PUT' });
      go(linkWith(CLOSED));
      return 'Invalidated the session';
    },
  };
  return html`${head(html`<b>${cut(own.Name, 300) || own.ID}</b>`, 'Session', consulAllows('writeKeys') ? actionButton(destroy) : '')}
    ${scrolling(section('Details', facts([
      ['Holds', held?.length ? html`<span class="tags">${held.map((entry) => linked('Key', entry.Key))}</span>` : undefined],
      ['ID', mono(own.ID)],
      ['Node', linked('CatalogNode', own.Node)],
      ['TTL', own.TTL],
      ['Lock delay', `${own.LockDelay / 1e9} s`],
      ['Behaviour', own.Behavior],
      ['Checks', tags(own.NodeChecks)],
    ])))}`;
}
