// Runs backups, verification and retention against a real MinIO with object lock, over HTTPS with a private
// CA. An intruder with an admin token and the bucket's root credentials then destroys all that is possible, and
// a new cluster restores every byte.
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { sleep } from '../../../src/common/clock.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { startIdentityProvider } from '../../helpers/identity-provider.ts'
import { MinioServer, minioDomain } from '../../helpers/minio-server.ts'
import { s3Account } from '../../helpers/s3-server.ts'
import { until } from '../../helpers/until.ts'

const test = suite('immutable backups')
const [old, fresh] = [new Site(), new Site()]
const minio = new MinioServer()
const [MiB, hourMs] = [2 ** 20, 3_600_000]
const dir = mkdtempSync(join(tmpdir(), 'shoal-minio-'))
const file = (name: string) => join(dir, name)
/** The content that the volume had in each backup, by the name of its snapshot. */
const contents = new Map<string, Buffer>()

const addTarget = (name: string, place: string, flags: string) =>
  `backup target add ${name} s3://${place} --endpoint ${minio.endpoint} --endpoint-ca-file ${minio.caFile} --credentials-file ${file('account')} --key-file ${file('key')} ${flags}`
const list = (site: Site, name: string) => site.api.call('backup.list', { params: { name } })

/** Adds a target for the bucket `plain` through the API, with some of its fields changed. */
function addPlain(changes: object) {
  const place = { name: 'plain', url: 's3://plain/a', endpoint: minio.endpoint, region: null }
  const rest = { ca: readFileSync(minio.caFile, 'utf8'), key: null, replace: true }
  return old.api.call('backup_target.add', {
    body: { ...place, ...s3Account, ...rest, ...changes },
  })
}

/** Returns the end of the lock of each part and manifest below a prefix of the bucket `locked`. */
async function lockEnds(prefix: string): Promise<number[]> {
  const ends: number[] = []
  for (const { key, id } of await minio.versions('locked')) {
    if (!new RegExp(`^${prefix}/(data|manifests)/`).test(key)) continue
    const xml = await minio.curl(`locked/${key}?retention=&versionId=${id}`)
    ends.push(Date.parse(/COMPLIANCE.*<RetainUntilDate>([^<]+)/s.exec(xml)?.[1] ?? ''))
  }
  return ends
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
    AWS_ENDPOINT_URL_STS: minio.endpoint,
    AWS_EC2_METADATA_DISABLED: 'true',
    NODE_EXTRA_CA_CERTS: minio.caFile,
  })
  await old.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await fresh.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await minio.curl('locked', '-X', 'PUT', '-H', 'x-amz-bucket-object-lock-enabled: true')
  await minio.curl('plain', '-X', 'PUT')
  writeFileSync(file('key'), goldenKey)
  const { access_key_id, secret_access_key } = s3Account
  const account = `[default]\naws_access_key_id = ${access_key_id}\naws_secret_access_key = ${secret_access_key}\n`
  writeFileSync(file('account'), account)
})
test.after(async () => {
  await Promise.all([old.down(), fresh.down(), minio.stop()])
  rmSync(dir, { recursive: true })
})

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

test('a virtual-hosted bucket is reached through a proxy, whose password is never shown', async () => {
  const hosts = new Set<string>()
  const proxy = createServer().on('connect', ({ url, headers }, client) => {
    if (headers['proxy-authorization'] !== `Basic ${btoa('user:only-for-the-proxy')}`)
      return void client.end('HTTP/1.1 407 Proxy Authentication Required\r\n\r\n')
    hosts.add(url!)
    client.write('HTTP/1.1 200 OK\r\n\r\n')
    pipeline(client, connect(minio.port, '127.0.0.1').unref(), client, () => undefined)
  })
  await once(proxy.listen(0, '127.0.0.1').unref(), 'listening')
  proxy.on('connection', socket => socket.unref())
  const address = `127.0.0.1:${(proxy.address() as AddressInfo).port}`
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
  const add = `backup target add role s3://plain/role --endpoint ${minio.endpoint} --peer-credentials`
  writeFileSync(file('token'), 'an invalid token')
  const { code, stderr } = await old.shoal('p1', ...add.split(' '))
  assert.ok(code !== 0 && stderr.includes('cannot get credentials'), stderr)
  copyFileSync(file('valid-token'), file('token'))
  await old.run(add)
  await old.backUp('small', 'role')
  await old.run('backup verify role/small')
})

test('locks grow with their chain, and retention deletes every version once they have ended', async () => {
  await old.run(addTarget('short', 'locked/short', '--immutable-for 8s'))
  await old.write('small', Buffer.alloc(MiB), 0, noise(1, MiB))
  await old.backUp('small', 'short')
  const [firstEnd] = await lockEnds('short')
  await until('the end of the first lock', () => Date.now() > firstEnd!)
  await old.backUp('small', 'short')
  const [{ chain }, { sequence }] = (await list(old, 'short')) as never as {
    chain: string
    sequence: number
  }[]
  assert.is(sequence, 1)
  assert.equal(
    (await lockEnds('short')).map(endMs => endMs >= firstEnd! + 8_000),
    [true, true, true, true],
  )
  await old.run('backup schedule add small --to short --every 2s --keep 2s --full-every 2s')
  await until('the expiry', async () =>
    (await minio.versions('locked')).every(one => !one.key.includes(chain)),
  )
  await old.run('backup schedule remove small --to short')
  const codes = (await old.api.call('event.list')).map(one => one.code)
  assert.not(codes.includes('backup_retention_failed'))
})

test('an immutable target is backed up to and verified', async () => {
  await old.run(addTarget('vault', 'locked/site', '--immutable-for 1h'))
  const image = Buffer.alloc(8 * MiB)
  await createVolume(old.api, 'db', image.length)
  for (const round of [0, 1, 2]) {
    await old.write('db', image, round * MiB, noise(round, round === 0 ? 4 * MiB : 8192))
    contents.set(await old.backUp('db', 'vault'), Buffer.from(image))
  }
  await old.run('backup verify vault --every 1d --restore')
  await until(
    'the pass',
    async () => (await old.api.call('backup.status')).verifications[0]!.finished_at !== null,
  )
  const all = await list(old, 'vault')
  assert.ok(all.every(one => one.verified_at && Date.parse(one.locked_until!) > Date.now()))
  assert.ok(all.at(-1)!.tested_at)
  assert.match(
    await old.run('backup schedule add db --to vault --every 1d --keep 7d', exitCode.conflict),
    'locks',
  )
})

test('after an intruder has destroyed all that is possible, a new cluster restores every byte', async () => {
  // The server's times may have whole seconds.
  await sleep(1_100)
  const before = new Date().toISOString()
  await sleep(1_100)
  const { token } = await old.api.call('token.create', {
    body: { name: 'stolen', role: 'admin', ttl_ms: hourMs },
  })
  const { url, ca_file } = old.peer('p1')
  const intruder = new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') })
  const theft = {
    name: 'x',
    url: 's3://plain/x',
    endpoint: 'https://127.0.0.1:1',
    region: null,
    ca: null,
    key: null,
    replace: false,
    ...s3Account,
  }
  await failure(
    intruder.call('backup_target.add', { body: { ...theft, peer_credentials: true } }),
    'denied',
  )
  const everything = { body: { target: 'vault', volume: 'db', snapshot: null, dry_run: false } }
  assert.match(
    (await failure(intruder.call('backup.delete', everything), 'refused')).message,
    'locked until',
  )
  await old.run(addTarget('vault', 'locked/site', '--replace'))
  await intruder.call('backup.delete', everything)
  assert.equal(await list(old, 'vault'), [])
  await old.down()
  const bypass = ['-H', 'x-amz-bypass-governance-retention: true']
  for (const [at, { key, id }] of (await minio.versions('locked')).entries()) {
    if (!key.startsWith('site/')) continue
    await minio.curl(`locked/${key}?versionId=${id}`, '-X', 'DELETE', ...bypass)
    if (!/\/(data|manifests)\//.test(key)) continue
    await minio.curl(`locked/${key}`, '-X', 'PUT', '-d', 'encrypted by the intruder')
    if (at % 2 === 0) await minio.curl(`locked/${key}`, '-X', 'DELETE')
  }
  await minio.curl('locked/site/shoal-target.json', '-X', 'PUT', '-d', '{"format":1,"key_id":null}')

  await fresh.run(addTarget('past', 'locked/site', `--as-of ${before}`))
  await fresh.run(addTarget('vault', 'locked/site', '--immutable-for 1h'))
  for (const target of ['past', 'vault']) {
    assert.equal(
      (await list(fresh, target)).map(one => one.snapshot),
      [...contents.keys()],
    )
    for (const [at, [snapshot, image]] of [...contents].entries()) {
      await fresh.restore(target, 'db', snapshot, `${target}${at}`)
      await fresh.assertContent(`${target}${at}`, image)
    }
  }
  assert.match(await fresh.run('backup create past0 --to past', exitCode.conflict), 'read-only')
  const early = addTarget('early', 'locked/site', '--as-of 2020-01-01T00:00:00Z')
  assert.match(await fresh.run(early, exitCode.notFound), 'had no backups')
})

test.run()
