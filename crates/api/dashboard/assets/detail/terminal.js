// The terminal's tab. The terminal itself is a document of its own, which may have inline styles.

import { hasStatus, request, sessionKey } from '../api/http.js';
import { inNamespace, pathOf } from '../api/kube.js';
import { quote } from '../core/format.js';
import { focusSoon, keep, loading, redraw } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { refText, route } from '../core/route.js';
import { hold } from '../core/unsaved.js';
import { mark } from '../parts/icons.js';
import { copy, empty, iconButton } from '../parts/pieces.js';
import { containerChoice, podChoice, podsOf } from './pods.js';

/** @import { Ref } from '../api/types.js' */
/** @import { Order, Report } from '../terminal.js' */
/** @import { Pod } from './pods.js' */
/** @typedef {{runs: number, command?: string[], end?: Report['end'], hasNoShell?: boolean, isUsed?: boolean}} Run */

const SHELL = ['sh', '-c', 'export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh'];
const END = 'End the shell, and whatever runs in it?';
const EXAMPLE = '/pontoon hello get http://hello/';

/** @param {Ref} of */
export function terminal(of) {
  const { rows, asked } = podsOf(of);
  const running = rows.filter((pod) => pod.ip && !['Terminating', 'Shutdown'].includes(pod.status)).sort((a, b) => b.ready - a.ready);
  // Neither a change of the pods' order nor a choice in another tab may end the session.
  const chosen = keep(`terminal ${refText(of)}`, () =>
    /** @type {{pod?: string, container?: string, row?: Pod}} */ ({ pod: route.params.pod, container: route.params.container }));
  const pod = (chosen.row ??= running.find(({ name }) => name === chosen.pod) ?? running[0]);
  if (!pod) return asked ? empty('No running pods', 'A terminal needs a running container.') : loading;
  const container = pod.containers.find((name) => name === chosen.container) ?? pod.containers[0];
  if (route.shellFor !== route.params.open) {
    const start = () => {
      route.shellFor = route.params.open ?? '';
      redraw();
    };
    return empty('Terminal', `This starts a shell in the container ${container} of ${pod.name}.`,
      html`<button class="primary" @click=${start}>Open a shell</button>`);
  }
  const key = `exec ${pod.id} ${container}`;
  const run = keep(key, (signal) => listen(pod, container, signal));
  const isInUse = !run.end && (run.isUsed || run.command);
  if (isInUse) hold(END, (next) => next.open === route.shellFor);
  const choose = (/** @type {{pod?: string, container?: string}} */ other) => {
    if (!isInUse || confirm(END)) Object.assign(chosen, { pod: pod.name, ...other, row: undefined });
    redraw();
  };
  const line = `kubectl exec -it ${quote(pod.name)}${inNamespace(pod.namespace)} -c ${quote(container)} -- ${(run.command ?? ['sh']).map(quote).join(' ')}`;
  const again = (/** @type {string[] | undefined} */ command) => {
    Object.assign(run, { runs: run.runs + 1, command, end: undefined, isUsed: false });
    // Another replica takes the place of one that is gone.
    Object.assign(chosen, { pod: pod.name, row: undefined });
    redraw();
  };
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const text = String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get('command'));
    again([...text.matchAll(/"([^"]*)"|'([^']*)'|(\S+)/g)].map(([, double, single, plain]) => double ?? single ?? plain));
  };
  const { end } = run;
  const isIdle = run.hasNoShell && !run.command;
  return html`<div class="toolbar">
      ${podChoice(running, pod.name, '', choose) || html`<code>${pod.name}</code>`}${containerChoice(pod.containers, container, '', choose)}
      <span class="end"><span role="status">${end && !isIdle
        ? mark(end.code === 0 ? 'fine' : 'failing', end.isMissing ? 'Command not found in this image' : end.code === undefined ? end.message : `Finished with exit code ${end.code}`) : ''}</span>
      ${end && !run.hasNoShell ? html`<button id="again" @click=${() => again(undefined)}>New shell</button>` : ''}</span>
    </div>
    ${run.hasNoShell && html`<form class="toolbar ask" @submit=${submit}>
      <label for="command">This image has no shell. Run one of its programs:</label>
      <input id="command" name="command" class="mono" value=${EXAMPLE} required spellcheck="false" autocomplete="off">
      <button class="primary">Run</button></form>`}
    ${isIdle ? html`<div class="body"></div>`
    : keyed(`${key} ${run.runs}`, html`<iframe id="terminal" title="Terminal" src="/ui/terminal"></iframe>`)}
    <footer class="toolbar"><small><kbd>Ctrl ]</kbd> leaves the terminal</small>
      <span class="end"><code class="desktop" title=${line}>${line}</code>${iconButton('copy', 'Copy the command', () => copy(line))}</span></footer>`;
}

/** Tells the terminal what to run once it is ready, and learns how that ends. @param {Pod} pod @param {string} container @param {AbortSignal} signal */
function listen(pod, container, signal) {
  /** @type {Run} */
  const run = { runs: 0 };
  const path = () => {
    const query = new URLSearchParams({ container, stdin: 'true', stdout: 'true', tty: 'true' });
    for (const word of run.command ?? SHELL) query.append('command', word);
    return `${pathOf(pod)}/exec?${query}`;
  };
  /** Browsers hide why a WebSocket was refused. The same request without an upgrade runs nothing, and returns the reason. @param {NonNullable<Report['end']>} end */
  const explain = (end) => request(path(), { signal }).catch((error) => {
    if (hasStatus(error, 403)) end.message = error.message;
    if (hasStatus(error, 404)) end.message = 'The pod was deleted.';
    redraw();
  });
  addEventListener('message', (/** @type {MessageEvent<Report>} */ { source, origin, data }) => {
    const frame = /** @type {HTMLIFrameElement | null} */ (document.getElementById('terminal'))?.contentWindow;
    if (!frame || source !== frame || origin !== location.origin) return;
    if (data.isReady) {
      /** @type {Order} */
      const order = { path: path(), key: sessionKey() };
      frame.postMessage(order, location.origin);
    }
    if (data.isUsed && !run.isUsed) {
      run.isUsed = true;
      redraw();
    }
    if (data.isLeft) focusSoon('#detail .tabs [aria-current]');
    if (data.end) {
      run.end = data.end;
      if (data.end.code === undefined) explain(data.end);
      run.hasNoShell ||= (!run.command && data.end.isMissing) || undefined;
      focusSoon(run.hasNoShell ? '#command' : '#again');
    }
  }, { signal });
  return run;
}
