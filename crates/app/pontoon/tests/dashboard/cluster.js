// The three machines that the cluster test has made, and waiting for conditions.

import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { networkInterfaces } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';

/** The time limit of any condition, also on a loaded machine. */
export const TIMEOUT_MS = Number(process.env.PONTOON_JOURNEY_TIMEOUT_MS ?? 90_000);

/** @param {string} name */
export function variable(name) {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set; run \`cargo xtask test dashboard_journeys\``);
  return value;
}

const MACHINES = variable('PONTOON_MACHINES');
/** A directory that all machines see. The cluster test removes it. */
export const SHARED = join(dirname(MACHINES), 'shared');
/** @type {Set<string>} */
const dead = new Set();

/** @param {string} program @param {string[]} args @returns {Promise<string>} */
function run(program, args, input = '') {
  return new Promise((resolve, reject) => {
    const options = { timeout: 180_000, maxBuffer: 64 << 20 };
    const child = execFile(program, args, options, (error, out) => (error ? reject(error) : resolve(out.trim())));
    // A command that fails early does not read it; its own error says more.
    child.stdin?.on('error', () => undefined).end(input);
  });
}

/** @param {string[]} args @param {string} [input] */
const machine = (args, input) => run('nsenter', [
  `--net=${variable('PONTOON_HOST_NETWORK')}`, variable('PONTOON_BINARY'), '--data-dir', dirname(MACHINES), 'machine', ...args,
], input);

/** @param {string[]} args */
export const pontoon = (...args) => run(variable('PONTOON_BINARY'), ['--run-dir', join(MACHINES, 'a/run'), ...args]);

/** A command in a machine. @param {string[]} args @param {string} [input] */
export const inside = (args, input, name = 'a') => machine(['ssh', name, '--', ...args], input);

/** @param {string} line Words without spaces. @param {string} [input] */
export const kubectl = (line, input) => run(variable('PONTOON_KUBECTL'), [
  '--kubeconfig', join(MACHINES, 'a/data/admin.kubeconfig'), '--cache-dir', join(MACHINES, 'a/kubectl'), ...line.split(' '),
], input);

/** @param {string} what @returns {Promise<any>} */
export const get = async (what) => JSON.parse(await kubectl(`get ${what} -o json`));

/** @param {object[]} items */
export const apply = (...items) => kubectl('apply --server-side --force-conflicts -f -', JSON.stringify({ apiVersion: 'v1', kind: 'List', items }));

/** Consul's API of machine a. @param {string} path @param {string} [body] With one, it is a PUT. */
export const consul = (path, body) => inside(
  ['curl', '-sS', '--fail-with-body', ...(body === undefined ? [] : ['-X', 'PUT', '--data-binary', '@-']), `127.0.0.1:8500/v1/${path}`], body);

/** Starts a server that the machines reach, and returns its URL. @param {import('node:http').RequestListener} listener */
export async function serve(listener) {
  const address = Object.values(networkInterfaces()).flat().find((its) => its?.family === 'IPv4' && !its.internal)?.address;
  const server = createServer(listener).on('connection', (socket) => socket.unref());
  await once(server.listen(0, address).unref(), 'listening');
  return `http://${address}:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}`;
}

/**
 * Polls until the result is true and nothing is thrown.
 * @template T @param {string} condition @param {() => T | Promise<T>} poll @returns {Promise<NonNullable<T>>}
 */
export async function until(condition, poll) {
  let cause;
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await pause(200)) {
    try {
      const result = await poll();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting until ${condition}`, { cause });
}

/** @param {string} name */
export async function powerOff(name) {
  dead.add(name);
  await machine(['kill', name]);
}

/** Starts the machines that are off. */
export async function powerOn() {
  if (!dead.size) return;
  await machine(['start', ...dead]);
  dead.clear();
  await until('three nodes are ready', async () => {
    /** @type {{nodes: {status: string}[]}} */
    const { nodes } = JSON.parse(await pontoon('node', 'ls', '--output', 'json'));
    return nodes.filter((node) => node.status === 'Ready').length === 3;
  });
}
