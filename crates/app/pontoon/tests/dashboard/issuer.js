// An OpenID Connect issuer, whose sign-in page has a link for each of its users.

import { createHash, generateKeyPairSync, sign, X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:https';
import { text } from 'node:stream/consumers';

import { variable } from './cluster.js';

const { publicKey, privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });

/** @param {object} claims */
function token(claims) {
  const message = [{ alg: 'ES256', kid: 'ec' }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  return `${message}.${sign('sha256', Buffer.from(message), { key: privateKey, dsaEncoding: 'ieee-p1363' }).toString('base64url')}`;
}

/** Returns its URL and its certificate. @param {Record<string, object>} users Their claims. */
export async function startIssuer(users) {
  const cert = variable('PONTOON_ISSUER_CERTIFICATE');
  const address = new X509Certificate(cert).subjectAltName?.replace('IP Address:', '');
  const server = createServer({ cert, key: variable('PONTOON_ISSUER_KEY') }).on('connection', (socket) => socket.unref());
  await once(server.listen(0, address).unref(), 'listening');
  const issuer = `https://${address}:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}`;
  /** The query of the last visit to the sign-in page. */
  let asked = new URLSearchParams();

  /** A code is its user's name. @param {URLSearchParams} form */
  function redeem(form) {
    const challenge = createHash('sha256').update(form.get('code_verifier') ?? '').digest('base64url');
    if (challenge !== asked.get('code_challenge')) return { error: 'invalid_grant' };
    const sub = form.get('code') ?? '';
    return { id_token: token({ iss: issuer, aud: 'pontoon', sub, exp: 4e9, nonce: asked.get('nonce'), ...users[sub] }) };
  }

  server.on('request', async (request, response) => {
    const { pathname, searchParams } = new URL(request.url ?? '', issuer);
    if (pathname === '/auth') {
      asked = searchParams;
      const back = `${asked.get('redirect_uri')}?state=${asked.get('state')}`;
      const links = Object.keys(users).map((name) => `<a href="${back}&code=${name}">${name}</a>`);
      response.setHeader('Content-Type', 'text/html').end(`${links.join(' ')} <a href="${back}&error=access_denied">Cancel</a>`);
      return;
    }
    const document = pathname === '/token' ? redeem(new URLSearchParams(await text(request)))
      : pathname === '/keys' ? { keys: [{ kid: 'ec', ...publicKey.export({ format: 'jwk' }) }] }
        : { issuer, jwks_uri: `${issuer}/keys`, authorization_endpoint: `${issuer}/auth`, token_endpoint: `${issuer}/token` };
    response.writeHead('error' in document ? 400 : 200, { 'Content-Type': 'application/json' }).end(JSON.stringify(document));
  });
  return { issuer, cert };
}
