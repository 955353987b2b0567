// The document of the terminal. It runs only what the page around it orders, never what a link says.

import { FitAddon } from './vendor/xterm/fit.js';
import { Terminal } from './vendor/xterm/xterm.js';

/** @typedef {{path: string, key: string}} Order */
/**
 * @typedef {object} Report
 * @property {boolean} [isReady]
 * @property {boolean} [isUsed] The user has typed something.
 * @property {boolean} [isLeft] The user wants the focus back in the dashboard.
 * @property {{code?: number, message: string, isMissing: boolean}} [end]
 */

const CHANNEL = { input: 0, result: 3, size: 4 };
const MESSAGE_BYTES = 32 << 10;
const UNSENT_BYTES_MAX = 256 << 10;
/** A program that writes faster than the terminal draws loses what exceeds this. */
const UNDRAWN_BYTES_MAX = 16 << 20;
/** Proxies close a connection that is silent for long. */
const KEEPALIVE_MS = 30_000;

const terminal = /** @type {any} */ (new Terminal({
  fontFamily: getComputedStyle(document.body).fontFamily,
  fontSize: 13,
  scrollback: 5000,
  screenReaderMode: true,
  minimumContrastRatio: 4.5,
  theme: { background: '#0e1216', foreground: '#dde3ea', cursor: '#6cb6ff', selectionBackground: '#2b4a6b' },
}));
const fit = new FitAddon();
const encoder = new TextEncoder();

/** @param {Report} message */
const report = (message) => parent.postMessage(message, location.origin);

/** @param {string} status A `Status` of Kubernetes. @param {boolean} hasTyped @returns {Report['end']} */
function endOf(status, hasTyped) {
  if (!status) return { message: 'The connection was closed or refused.', isMissing: false };
  /** @type {{status: string, reason?: string, message?: string, details?: {causes?: {reason: string, message: string}[]}}} */
  const { status: outcome, reason, message = '', details } = JSON.parse(status);
  const exit = details?.causes?.find((cause) => cause.reason === 'ExitCode');
  const code = outcome === 'Success' ? 0 : exit && Number(exit.message);
  const isMissing = !hasTyped && code === 127;
  // A program that couldn't start has an exit code too, but only the message says why.
  return { code: reason === 'InternalError' ? undefined : code, message, isMissing };
}

/** @param {Order} order */
function connect({ path, key }) {
  const url = `${location.origin.replace('http', 'ws')}${path}`;
  const socket = new WebSocket(url, ['v5.channel.k8s.io', 'v4.channel.k8s.io', `pontoon.key.${key}`]);
  socket.binaryType = 'arraybuffer';
  let [status, undrawn, hasTyped] = ['', 0, false];
  let sending = new Promise((onopen) => (socket.onopen = onopen));
  const send = (/** @type {number} */ channel, /** @type {string} */ text) => {
    const bytes = encoder.encode(text);
    sending = sending.then(async () => {
      for (let at = 0; at < bytes.length && socket.readyState === WebSocket.OPEN;) {
        if (socket.bufferedAmount > UNSENT_BYTES_MAX) await new Promise((done) => setTimeout(done, 20));
        else socket.send(Uint8Array.of(channel, ...bytes.subarray(at, (at += MESSAGE_BYTES))));
      }
    });
  };
  const sendSize = () => send(CHANNEL.size, JSON.stringify({ Width: terminal.cols, Height: terminal.rows }));
  const keepalive = setInterval(sendSize, KEEPALIVE_MS);
  sendSize();
  terminal.onResize(sendSize);
  terminal.onData((/** @type {string} */ text) => {
    hasTyped = true;
    // The terminal answers a shell's queries by itself, with escape sequences.
    if (!text.startsWith('\u001b') || text.includes('\r')) report({ isUsed: true });
    send(CHANNEL.input, text);
  });
  socket.onmessage = ({ data }) => {
    const [channel, bytes] = [new Uint8Array(data)[0], new Uint8Array(data).subarray(1)];
    if (channel === CHANNEL.result) status += new TextDecoder().decode(bytes);
    else if (undrawn < UNDRAWN_BYTES_MAX) {
      undrawn += bytes.length;
      terminal.write(bytes, () => (undrawn -= bytes.length));
    }
  };
  socket.onclose = () => {
    clearInterval(keepalive);
    terminal.write('\u001b[?25l');
    report({ end: endOf(status, hasTyped) });
  };
}

const screen = /** @type {HTMLElement} */ (document.getElementById('screen'));
terminal.loadAddon(fit);
terminal.open(screen);
terminal.attachCustomKeyEventHandler((/** @type {KeyboardEvent} */ event) => {
  if (!event.ctrlKey || event.key !== ']') return true;
  report({ isLeft: true });
  return false;
});
fit.fit();
// Behind another tab it has no size.
new ResizeObserver(() => screen.clientWidth && fit.fit()).observe(screen);

addEventListener('message', ({ source, origin, data }) => {
  if (source !== parent || origin !== location.origin || !data.path) return;
  connect(data);
  terminal.focus();
});
report({ isReady: true });
