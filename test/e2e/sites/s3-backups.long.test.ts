// Runs an encrypted backup schedule with retention against a real S3 server, through a proxy that cuts
// connections. A fresh cluster then restores every backup that was kept, and so does the guide's script.
import { hash } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { type AddressInfo, connect } from 'node:net'
import { dirname, join } from 'node:path'
import { pipeline } from 'node:stream'
import { createServer } from 'node:tls'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { native } from '../../../src/native.ts'
import { S3Bucket } from '../../../src/services/buckets/s3/s3.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { unpackedProgram } from '../../helpers/debian.ts'
import { CuttingProxy } from '../../helpers/faults/cutting-proxy.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'
import { RcloneServer } from '../../helpers/object-stores/rclone.ts'
import { SeaweedServer } from '../../helpers/object-stores/seaweedfs.ts'
import { until } from '../../helpers/until.ts'

const test = suite('S3 backups')
const [old, fresh] = [new Site(), new Site()]
const s3 = new SeaweedServer()
const MiB = 2 ** 20
const image = Buffer.alloc(16 * MiB)
const file = (name: string) => join(fresh.dir, name)
/** The content that the volume had in each backup, by the name of its snapshot. */
const contents = new Map<string, Buffer>()
let proxy: CuttingProxy

const addTarget = (key = 'key', account = 'account', bucket = 'backups') =>
  `backup target add s3 s3://${bucket}/site/a --endpoint http://${proxy.address} --credentials-file ${file(account)} --key-file ${file(key)}`
const list = (site: Site) => site.api.call('backup.list', { params: { name: 's3' } })
const jobOf = async () => (await old.api.call('backup.status')).backups[0]!

before(test, async () => {
  await old.up('--disk-size', '256MiB', '--no-volume')
  await fresh.up('--peers', '1', '--no-volume')
  await s3.start(file('s3'))
  await s3.createBucket('backups')
  proxy = await CuttingProxy.start(s3.port)
  for (const name of ['key', 'other-key'])
    await tool(unpackedProgram('age', 'usr/bin/age-keygen'), '-o', file(name))
  const account = (secret: string) =>
    `[default]\naws_access_key_id = ${s3Account.access_key_id}\naws_secret_access_key = ${secret}\n`
  writeFileSync(file('account'), account(s3Account.secret_access_key))
  writeFileSync(file('other-account'), account('wrong'))
  await createVolume(old.api, 'db', image.length)
  await old.write('db', image, MiB, noise(1, 8 * MiB))
})
test.after(async () => {
  await Promise.all([old.down(), s3.stop().then(() => fresh.down())])
})

test('wrong credentials, a wrong bucket and a wrong key each have their error', async () => {
  assert.match(
    await old.run(addTarget('key', 'other-account'), exitCode.conflict),
    'SignatureDoesNotMatch',
  )
  assert.match(
    await old.run(addTarget('key', 'account', 'nothing'), exitCode.notFound),
    'bucket nothing does not exist',
  )
  assert.match(await old.run(addTarget('account'), exitCode.usage), 'age identity')
  await old.run(addTarget())
  assert.match(
    await fresh.run(addTarget('other-key'), exitCode.conflict),
    'encrypted with another key',
  )
  assert.not.match(await old.run('history'), /AGE-SECRET|only-for-this-test/)
})

test('a bucket that was created without object lock is not accepted as immutable', async () => {
  const refusal = await old.run(`${addTarget()} --replace --immutable-for 1h`, exitCode.conflict)
  assert.match(refusal, 'does not lock objects')
})

test('a server that only pretends to lock is not accepted as immutable', async () => {
  const rclone = new RcloneServer()
  try {
    await rclone.start(file('rclone'))
    await rclone.createBucket('pretended', { hasLock: true })
    const add = `backup target add weak s3://pretended/a ${rclone.flags} --credentials-file ${file('account')} --no-encrypt`
    assert.match(
      await fresh.run(`${add} --immutable-for 1h`, exitCode.conflict),
      'does not lock objects',
    )
    assert.equal(await fresh.api.call('backup_target.list'), [])
    // The refusal was about the lock alone.
    await fresh.run(add)
    await fresh.run('backup target remove weak')
  } finally {
    await rclone.stop()
  }
})

test('a backup resumes on another peer after the loss of its own', async () => {
  await old.queueAsScheduled(['db'], { target: 's3', is_full: false, limit: MiB / 2 })
  const runner = (await jobOf()).peer!
  old.entry = old.peers.find(one => one.name !== runner)!.name
  await until('some parts', () => proxy.bytes > 4.5 * MiB)
  await old.killAtOnce(runner)
  assert.equal(await list(old), [])
  await until('the backup', async () => (await jobOf()).state === 'idle')
  assert.ok(proxy.bytes < 10.5 * MiB, `${proxy.bytes} bytes were sent`)
  contents.set((await jobOf()).last!.snapshot, Buffer.from(image))
  await old.act('start', runner)
})

test('a schedule with retention survives cut connections', async () => {
  // A backup's snapshot exists until its manifest has been stored, so none is missed here.
  const reads = new Map<string, Promise<Buffer>>()
  proxy.delayReply = sent => {
    const start = sent.toString('latin1', 0, 300)
    const [, snapshot] = /^PUT \S*\/manifests\/\S*\d{6}\.(\S+)\.json/.exec(start) ?? []
    if (!snapshot) return undefined
    if (!reads.has(snapshot)) reads.set(snapshot, old.read(`db@${snapshot}`))
    return reads.get(snapshot)
  }
  proxy.cutEvery = 2_500_000
  await old.run(
    'schedule add --volume db --to s3 --every 4s --keep 20s --full-every 12s --limit 1MiB --confirm db',
  )
  const [first] = await list(old)
  for (let round = 2; round < 12 || (await list(old))[0]!.chain === first!.chain; round++) {
    assert.ok(round < 40, 'the first chain never expired')
    await old.write('db', Buffer.alloc(image.length), (round % 14) * MiB, noise(round, 256 << 10))
    const { last } = await jobOf()
    await until('the next backup', async () => (await jobOf()).last!.snapshot !== last!.snapshot)
  }
  await old.run('schedule remove s3/db')
  await until('the last backup', async () => (await jobOf()).state === 'idle')
  for (const [snapshot, read] of reads) contents.set(snapshot, await read)
  assert.ok(proxy.cuts >= 4, `${proxy.cuts} cuts`)
  // The note of its deletion stays while a manifest lists the chain.
  const left = (await s3.keys('backups')).filter(key => key.includes(first!.chain))
  assert.ok(left.every(key => key.includes('/notes/') && key.includes('.deleted')))
  await old.run('backup verify s3/db')
  await old.down()
})

test('a fresh cluster restores each kept backup byte for byte', async () => {
  await fresh.run(addTarget())
  const kept = await list(fresh)
  assert.ok(kept.some(one => one.sequence > 0) && kept.length >= 3, JSON.stringify(kept))
  for (const [at, { snapshot }] of kept.entries()) {
    await fresh.restore('s3', 'db', snapshot, `copy${at}`)
    await fresh.assertContent(`copy${at}`, contents.get(snapshot)!)
  }
})

test('the script in the guide gets a raw image with age and zstd, without Shoal', async () => {
  for (const key of (await s3.keys('backups')).filter(one => one.startsWith('site/a/'))) {
    mkdirSync(dirname(file(key)), { recursive: true })
    await s3.curl(`backups/${key}`, '-f', '-o', file(key))
  }
  const guide = readFileSync(join(packageRoot, 'docs/internals/formats/backup-target.md'), 'utf8')
  writeFileSync(file('extract.py'), /```python\n(.*?)```/s.exec(guide)![1]!)
  const { chain, sequence, snapshot } = (await list(fresh)).findLast(one => one.sequence > 0)!
  const tools = [unpackedProgram('age', 'usr/bin/age'), unpackedProgram('zstd', 'usr/bin/zstd')]
  const path = `PATH=${tools.map(one => dirname(one)).join(':')}:${process.env.PATH}`
  await tool(
    'env',
    path,
    'python3',
    file('extract.py'),
    file('site/a'),
    `db/${chain}`,
    String(sequence),
    file('db.raw'),
    file('key'),
  )
  assert.ok(readFileSync(file('db.raw')).equals(contents.get(snapshot)!))
})

test('a listing is complete beyond one page, through TLS with a private CA', async () => {
  const subject = [
    '-subj',
    '/CN=s3',
    '-addext',
    'subjectAltName=IP:127.0.0.1',
    '-addext',
    'basicConstraints=CA:FALSE',
  ]
  await tool(
    'openssl',
    'req',
    '-x509',
    '-newkey',
    'rsa:2048',
    '-nodes',
    '-keyout',
    file('tls.key'),
    '-out',
    file('tls.pem'),
    ...subject,
  )
  const cert = readFileSync(file('tls.pem'), 'utf8')
  const server = createServer({ cert, key: readFileSync(file('tls.key')) }, client =>
    pipeline(client, connect(s3.port, '127.0.0.1'), client, () => undefined),
  )
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  server.on('connection', socket => socket.unref())
  const endpoint = `https://127.0.0.1:${(server.address() as AddressInfo).port}`
  const place = {
    type: 's3',
    bucket: 'backups',
    prefix: 'paged/',
    endpoint,
    region: 'us-east-1',
  } as const
  const untrusted = new S3Bucket({ ...place, ca: null }, s3Account)
  assert.match((await failure(untrusted.list('many/'), 'unavailable')).why!, 'certificate')
  const bucket = new S3Bucket({ ...place, ca: cert }, s3Account)
  const keys = Array.from({ length: 1_100 }, (_, at) => `many/${10_000 + at}`)
  await Promise.all(
    Object.values(Object.groupBy(keys, (_, at) => at % 8)).map(async share => {
      const object = new (native().BackupObject)(null, null)
      for (const key of share!) await bucket.put(key, object, object.setText('x'))
    }),
  )
  const etag = `"${hash('md5', 'x')}"`
  assert.equal(
    await bucket.list('many/'),
    keys.map(key => ({ key, bytes: 1, etag })),
  )
})

test.run()
