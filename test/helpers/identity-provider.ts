// An OpenID provider on loopback, which publishes one key and signs web identity tokens with it.
import { generateKeyPairSync, sign } from 'node:crypto'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'

/** Returns the URL of a new provider's configuration, and a token for `audience` that lasts an hour. */
export async function startIdentityProvider(
  audience: string,
): Promise<{ url: string; token: string }> {
  const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const keys = [{ ...publicKey.export({ format: 'jwk' }), kid: '1', alg: 'RS256', use: 'sig' }]
  const server = createServer((request, reply) => {
    const body = request.url === '/keys' ? { keys } : { issuer, jwks_uri: `${issuer}/keys` }
    reply.setHeader('connection', 'close').end(JSON.stringify(body))
  })
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const issuer = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const claims = {
    iss: issuer,
    sub: 'voter',
    aud: audience,
    exp: Math.floor(Date.now() / 1000) + 3600,
  }
  const signed = [{ alg: 'RS256', typ: 'JWT', kid: '1' }, claims]
    .map(part => Buffer.from(JSON.stringify(part)).toString('base64url'))
    .join('.')
  const signature = sign('sha256', Buffer.from(signed), privateKey).toString('base64url')
  return { url: `${issuer}/.well-known/openid-configuration`, token: `${signed}.${signature}` }
}
