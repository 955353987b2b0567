// The dashboard is a function of its state, called again after each change. Views ask for what they
// need while they are drawn; whatever no view has asked for is stopped and forgotten.

import { html, render } from './html.js';

/** @import { View } from './html.js' */
/** @template T @typedef {{value?: T, error?: Error, reload: () => void}} Loaded */

/** @type {() => View} */
let page = () => '';
let isQueued = false;
let frame = 0;
/** @type {(() => void)[]} */
let followers = [];
/** @type {Map<string, {value: unknown, stop: AbortController, frame: number}>} */
const kept = new Map();

/** @param {() => View} view */
export function start(view) {
  page = view;
  redraw();
}

export function redraw() {
  if (isQueued) return;
  isQueued = true;
  requestAnimationFrame(draw);
}

function draw() {
  isQueued = false;
  frame += 1;
  render(page(), document.body);
  for (const [key, entry] of kept) {
    if (entry.frame === frame) continue;
    kept.delete(key);
    entry.stop.abort();
  }
  const due = followers;
  followers = [];
  for (const follower of due) follower();
}

/** @param {() => void} follower Runs once, when the elements are up to date. */
export function afterDraw(follower) {
  followers.push(follower);
}

/** @param {string} selector Gets the focus once it is drawn. */
export function focusSoon(selector) {
  afterDraw(() => /** @type {HTMLElement | null} */ (document.querySelector(selector))?.focus());
  redraw();
}

/**
 * A value that lasts as long as each frame asks for it.
 * @template T @param {string} key @param {(signal: AbortSignal) => T} create @returns {T}
 */
export function keep(key, create) {
  let entry = kept.get(key);
  if (!entry) {
    const stop = new AbortController();
    entry = { value: create(stop.signal), stop, frame };
    kept.set(key, entry);
  }
  entry.frame = frame;
  return /** @type {T} */ (entry.value);
}

/** Ends early if the signal aborts. @param {number} ms @param {AbortSignal} signal */
export function pause(ms, signal) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener('abort', end);
      resolve(undefined);
    };
    const timer = setTimeout(end, signal.aborted ? 0 : ms);
    signal.addEventListener('abort', end);
  });
}

/** @param {unknown} thrown */
export const asError = (thrown) => (thrown instanceof Error ? thrown : new Error(String(thrown)));

/**
 * Reads something now, and again while the tab is visible. After an error the last value stays.
 * @template T @param {string} key @param {(signal: AbortSignal) => Promise<T>} read
 * @param {number | ((value: T | undefined) => number)} [everyMs] @returns {Loaded<T>}
 */
export function load(key, read, everyMs = 5000) {
  return keep(key, (signal) => {
    let reads = 0;
    const once = async () => {
      const number = (reads += 1);
      const result = await read(signal).then(
        (value) => ({ value, error: undefined }), (error) => ({ error: asError(error) }));
      if (number === reads) Object.assign(loaded, result);
      redraw();
    };
    /** @type {Loaded<T>} */
    const loaded = { reload: once };
    queueMicrotask(async () => {
      while (!signal.aborted) {
        if (!document.hidden) await once();
        const ms = typeof everyMs === 'number' ? everyMs : everyMs(loaded.value);
        await pause(loaded.error || document.hidden ? 3000 : ms, signal);
      }
    });
    return loaded;
  });
}

/** Stands in for what has not arrived. It shows only if that takes a while. */
export const loading = html`<p class="loading" role="status">Loading…</p>`;

/** @type {Map<string, {module?: unknown, hasFailed?: boolean}>} */
const modules = new Map();

/**
 * A view whose code is fetched when it is first wanted.
 * @template M @param {string} name @param {() => Promise<M>} fetch @param {(module: M) => View} view
 * @returns {View}
 */
export function lazy(name, fetch, view) {
  const entry = modules.get(name) ?? {};
  if (!modules.has(name)) {
    modules.set(name, entry);
    fetch().then((module) => (entry.module = module), () => (entry.hasFailed = true)).then(redraw);
  }
  if (entry.module) return view(/** @type {M} */ (entry.module));
  if (!entry.hasFailed) return loading;
  return html`<p class="note">This part of the dashboard failed to load.
    <button @click=${() => location.reload()}>Reload</button></p>`;
}

/** Adds a style sheet, and waits for it. @param {URL} url */
export function addStyles(url) {
  return new Promise((onload, onerror) => {
    const link = document.createElement('link');
    document.head.append(Object.assign(link, { rel: 'stylesheet', href: url, onload, onerror }));
  });
}
