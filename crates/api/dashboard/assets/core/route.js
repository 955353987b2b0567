// The address bar holds the view, its filter and order, and the object that is open.

import { redraw } from './frame.js';
import { mayGoTo } from './unsaved.js';

/** @import { Ref } from '../api/types.js' */
/** @typedef {Record<string, string | undefined>} Params */

export const isCatalogOnly = document.documentElement.dataset.mode === 'catalog';
const VIEWS = isCatalogOnly ? ['catalog'] : ['now', 'apps', 'nodes', 'catalog', 'past', 'setup'];
/** @param {string[]} names @returns {Params} */
const cleared = (...names) => Object.fromEntries(names.map((name) => [name, '']));
/** The parameters that belong to one tab of the open object. */
export const TAB_CLOSED = cleared('find', 'line', 'old', 'number', 'site', 'route', 'path', 'status', 'slower');
/** The parameters that belong to the open object. */
export const CLOSED = { ...TAB_CLOSED, ...cleared('open', 'tab', 'pod', 'container', 'previous', 'host', 'wide', 'period') };

/**
 * `shellFor` is the object whose terminal the user has asked for in this page. It runs while
 * the object is open. An address alone starts no shell, since another site can lead the browser to any.
 */
export const route = { view: '', section: '', shellFor: '', params: /** @type {Params} */ ({}) };

/** @param {string} path Below /ui/. @param {Params} params */
function address(path, params) {
  const given = /** @type {string[][]} */ (Object.entries(params).filter(([, value]) => value));
  const query = String(new URLSearchParams(given)).replaceAll('%2F', '/');
  return `/ui/${path === 'now' ? '' : path}${query && `?${query}`}`;
}

/** Another view, in the same namespace. @param {string} path @param {Params} [params] */
export const linkTo = (path, params) => address(path, { ns: route.params.ns, ...params });

/** This view, with other parameters; an empty one is removed. @param {Params} changes */
export function linkWith(changes) {
  const path = [route.view, route.section].filter(Boolean).join('/');
  return address(path, { ...route.params, ...changes });
}

/** @param {Ref} ref */
export const refText = (ref) => `${ref.kind}/${ref.namespace}/${ref.name}`;

/** This view, with an object open beside it; for a custom kind, its list. @param {Ref} ref @param {Params} [params] */
export const linkOpen = (ref, params) =>
  (ref.kind === 'Kind' ? linkTo('apps/custom', { kind: ref.name }) : linkWith({ ...CLOSED, open: refText(ref), ...params }));

/** @returns {Ref | undefined} */
export function opened() {
  const [kind, namespace, ...name] = route.params.open?.split('/') ?? [];
  return name.length ? { kind, namespace, name: name.join('/') } : undefined;
}

/** The address that is shown. After Back, the address bar already has the next. */
let here = '';

/** @param {string} link */
function mayShow(link) {
  const { pathname, searchParams } = new URL(link, location.href);
  const next = Object.fromEntries(searchParams);
  // If the user cancels, this resets the dropdown that they changed.
  redraw();
  return mayGoTo(next, pathname !== here.split('?')[0] || next.open !== route.params.open || next.tab !== route.params.tab);
}

/** @param {string} link */
export function go(link) {
  if (!mayShow(link)) return;
  const before = route.params;
  if (link !== location.pathname + location.search) history.pushState(null, '', link);
  read();
  const { tab, open = '' } = route.params;
  if (tab === 'terminal' && (tab !== before.tab || open !== before.open)) route.shellFor = open;
}

/** Changes parameters without a step in the history. @param {Params} changes */
export function set(changes) {
  if (!mayShow(linkWith(changes))) return;
  history.replaceState(null, '', linkWith(changes));
  read();
}

/** Where a path of Consul's own page leads, such as `dc1/kv/app/color/edit`. @param {string[]} parts */
function fromConsul([, section, ...rest]) {
  const open = (/** @type {string} */ kind, /** @type {string} */ name) => name && `${kind}//${name}`;
  if (section === 'nodes') return address('catalog/nodes', { open: open('CatalogNode', rest[0]) });
  if (section !== 'kv') return address('catalog', { open: open('CatalogService', rest[0]) });
  const isKey = rest.at(-1) === 'edit';
  const folder = rest.slice(0, isKey ? -2 : undefined).map((part) => `${part}/`).join('');
  return address('catalog/keys', { folder, open: isKey ? open('Key', rest.slice(0, -1).join('/')) : '' });
}

/** @param {string} part */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function read() {
  const parts = location.pathname.split('/').filter(Boolean).slice(1).map(decoded);
  if (!VIEWS.includes(parts[0]) && ['services', 'nodes', 'kv'].includes(parts[1])) {
    history.replaceState(null, '', fromConsul(parts) + location.hash);
    return read();
  }
  here = location.pathname + location.search;
  const isKnown = VIEWS.includes(parts[0]);
  route.view = isKnown ? parts[0] : VIEWS[0];
  route.section = (isKnown && parts[1]) || '';
  route.params = Object.fromEntries(new URLSearchParams(location.search));
  if (route.params.open !== route.shellFor) route.shellFor = '';
  redraw();
}

read();
addEventListener('popstate', () => {
  if (!mayShow(location.href)) return history.pushState(null, '', here);
  read();
});
addEventListener('click', (event) => {
  const link = /** @type {Element} */ (event.target).closest('a[href^="/ui/"]:not([target])');
  if (!link || event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  go(link.getAttribute('href') ?? '');
});
