// Runs the tests of immutable backups against a real MinIO, over HTTPS with a private CA. It also covers the
// errors of an object store, a proxy and a web identity.
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { copyFileSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { pipeline } from 'node:stream'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { startIdentityProvider } from '../../helpers/identity-provider.ts'
import { MinioServer, minioDomain } from '../../helpers/object-stores/minio.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'
import { addImmutableTests, ImmutableRig } from '../../helpers/scenarios/immutable-backups.ts'

const test = suite('immutable backups')
const minio = new MinioServer()
const rig = new ImmutableRig(minio)
const { old, file } = rig
const [MiB, hourMs] = [2 ** 20, 3_600_000]

/** Adds a target for the bucket `plain` through the API, with some of its fields changed. */
function addPlain(changes: object) {
  const place = { name: 'plain', url: 's3://plain/a', endpoint: minio.endpoint, region: null }
  const rest = { ca: readFileSync(minio.caFile!, 'utf8'), key: null, encrypt: false, replace: true }
  return old.api.call('backup_target.add', {
    body: { ...place, ...s3Account, ...rest, ...changes },
  })
}

before(test, async () => {
  const provider = await startIdentityProvider('shoal')
  await minio.start(file('minio'), {
    MINIO_IDENTITY_OPENID_CONFIG_URL: provider.url,
    MINIO_IDENTITY_OPENID_CLIENT_ID: 'shoal',
    MINIO_IDENTITY_OPENID_ROLE_POLICY: 'readwrite',
  })
  writeFileSync(file('valid-token'), provider.token)
  // The daemons inherit these. MinIO names a role after the hash of its client ID.
  for (const name of Object.keys(process.env)) if (name.startsWith('AWS_')) delete process.env[name]
  Object.assign(process.env, {
    AWS_ROLE_ARN: `arn:minio:iam:::role/${createHash('sha1').update('shoal').digest('base64url')}`,
    AWS_WEB_IDENTITY_TOKEN_FILE: file('token'),
    // Only the proxy leads from this address to the server.
    AWS_ENDPOINT_URL_STS: 'https://127.0.0.1:1',
    AWS_EC2_METADATA_DISABLED: 'true',
  })
  await rig.up()
  await minio.createBucket('plain')
})
test.after(() => rig.down())

test('each mistake in the address or the credentials has its own error', async () => {
  const mistakes: [object, RegExp][] = [
    [{ access_key_id: 'unknown-key' }, /does not know the access key/],
    [{ secret_access_key: 'wrong' }, /rejects the secret key/],
    [{ url: 's3://nothing/a' }, /bucket nothing does not exist/],
    [{ ca: readFileSync(old.peer('p1').ca_file, 'utf8') }, /certificate.*--endpoint-ca-file/],
    [
      { endpoint: minio.endpoint.replace('127.0.0.1', 'localhost') },
      /host name that the certificate/,
    ],
    [{ endpoint: minio.endpoint.replace('https', 'http') }, /does not answer like an S3 service/],
    [{ endpoint: 'https://127.0.0.1:1' }, /refused.*check the port/],
    [{ lock_ms: hourMs }, /does not lock objects/],
  ]
  for (const [changes, expected] of mistakes) {
    const { message, why, next } = await addPlain(changes).catch(error => error)
    assert.match(`${message}: ${why}: ${next}`, expected)
  }
})

/** Starts a proxy that connects every client to the server, and notes the `hosts` that they ask for. */
async function startProxy(hosts: Set<string>): Promise<string> {
  const proxy = createServer().on('connect', ({ url, headers }, client) => {
    if (headers['proxy-authorization'] !== `Basic ${btoa('user:only-for-the-proxy')}`)
      return void client.end('HTTP/1.1 407 Proxy Authentication Required\r\n\r\n')
    hosts.add(url!)
    client.write('HTTP/1.1 200 OK\r\n\r\n')
    pipeline(client, connect(minio.port, '127.0.0.1').unref(), client, () => undefined)
  })
  await once(proxy.listen(0, '127.0.0.1').unref(), 'listening')
  proxy.on('connection', socket => socket.unref())
  return `127.0.0.1:${(proxy.address() as AddressInfo).port}`
}

test('a virtual-hosted bucket is reached through a proxy, whose password is never shown', async () => {
  const hosts = new Set<string>()
  const address = await startProxy(hosts)
  const place = { endpoint: `https://${minioDomain}:${minio.port}`, virtual_hosted: true }
  const refusal = await failure(addPlain({ ...place, proxy: `http://${address}` }), 'unavailable')
  assert.match(refusal.next!, 'credentials of the proxy')
  await addPlain({ ...place, proxy: `http://user:only-for-the-proxy@${address}` })
  await createVolume(old.api, 'small', MiB)
  await old.backUp('small', 'plain')
  await old.run('backup verify plain/small')
  assert.equal([...hosts], [`plain.${minioDomain}:${minio.port}`])
  assert.not.match(await old.run('history'), 'only-for-the-proxy')
})

test('a voter gets its credentials with a web identity, once it has a valid token', async () => {
  const route = `${minio.flags} --proxy http://user:only-for-the-proxy@${await startProxy(new Set())}`
  const add = `backup target add role s3://plain/role ${route} --peer-credentials --no-encrypt`
  writeFileSync(file('token'), 'an invalid token')
  const { code, stderr } = await old.shoal('p1', ...add.split(' '))
  assert.ok(code !== 0 && stderr.includes('cannot get credentials'), stderr)
  copyFileSync(file('valid-token'), file('token'))
  await old.run(add)
  await old.backUp('small', 'role')
  await old.run('backup verify role/small')
})

addImmutableTests(test, rig)

test.run()
