// Git repositories that the machines can reach, served by Git's own backend.

import { execFileSync, spawnSync } from 'node:child_process';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { buffer } from 'node:stream/consumers';

import { serve, SHARED, variable } from './cluster.js';

const env = { PATH: process.env.PATH, GIT_CONFIG_GLOBAL: '/dev/null' };

/** @param {string} project @param {Record<string, string>} files */
export function commit(project, files) {
  const root = `${SHARED}/forge/${project}.git`;
  mkdirSync(root, { recursive: true });
  for (const [name, text] of Object.entries(files)) writeFileSync(`${root}/${name}`, text);
  for (const line of ['init -q', 'add .', '-c user.name=test -c user.email=test@example.com commit -q --allow-empty -m change']) {
    execFileSync('git', line.split(' '), { cwd: root, env });
  }
}

/** @type {import('node:http').RequestListener} */
async function backend(request, response) {
  const [PATH_INFO, QUERY_STRING = ''] = (request.url ?? '').split('?');
  const { stdout } = spawnSync('git', ['http-backend'], {
    input: await buffer(request),
    env: {
      ...env, PATH_INFO, QUERY_STRING, GIT_PROJECT_ROOT: `${SHARED}/forge`, GIT_HTTP_EXPORT_ALL: '1', REQUEST_METHOD: request.method,
      CONTENT_TYPE: request.headers['content-type'], GIT_PROTOCOL: String(request.headers['git-protocol']),
    },
  });
  const end = stdout.indexOf('\r\n\r\n');
  response.setHeader('Content-Type', /Content-Type: (.*)/.exec(stdout.toString('latin1', 0, end))?.[1] ?? '').end(stdout.subarray(end + 4));
}

/** Makes a repository with one commit, and returns its server's URL. @param {string} project @param {Record<string, string>} files */
export function repository(project, files) {
  commit(project, files);
  return serve(backend);
}

/** Serves the repositories over HTTPS, to whoever has this token. @param {string} token */
export async function privateForge(token) {
  const cert = variable('PONTOON_ISSUER_CERTIFICATE');
  const address = new X509Certificate(cert).subjectAltName?.replace('IP Address:', '');
  const server = createServer({ cert, key: variable('PONTOON_ISSUER_KEY') }, (request, response) => {
    if (request.headers.authorization === `Basic ${btoa(`git:${token}`)}`) backend(request, response);
    else response.writeHead(401, { 'WWW-Authenticate': 'Basic realm="git"' }).end();
  }).on('connection', (socket) => socket.unref());
  await once(server.listen(0, address).unref(), 'listening');
  return { url: `https://${address}:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}`, cert };
}
