// Backs up to a bucket in which an intruder has every permission of the guide, chooses the dates of its
// versions, and knows the public part of the key. Each test has a prefix of its own in that bucket.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { type BackupObject, native, unwrap } from '../../../src/native.ts'
import { parseAgeKey } from '../../../src/services/protection/backups/targets/age-key.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { goldenImage, goldenKey, goldenTargets } from '../../helpers/fixtures/golden-backups.ts'
import { HostileStore, type StoredVersion } from '../../helpers/object-stores/hostile-store.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'
import { until } from '../../helpers/until.ts'

const test = suite('hostile bucket')
const site = new Site()
const s3 = new HostileStore()
const [KiB, MiB, dayMs] = [2 ** 10, 2 ** 20, 86_400_000]
/** What the intruder adds is older than everything else, and locked for longer. */
const backdated = () => ({
  timeMs: 0,
  lock: { mode: 'GOVERNANCE', endMs: Date.now() + 900 * dayMs },
})
const future = { chain: '20990101-000000-CLUSTER-0000', snapshot: 'backup-20990101-000000-0000' }

before(test, async () => {
  await s3.start()
  await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
})
test.after(async () => {
  await site.down()
  s3.stop()
})

function addTarget(name: string, prefix: string, more: object = { lock_ms: dayMs }) {
  const place = {
    name,
    url: `s3://bucket/${prefix}`,
    endpoint: s3.endpoint,
    region: null,
    ca: null,
  }
  const body = { ...place, ...s3Account, key: goldenKey, replace: true, ...more }
  return site.api.call('backup_target.add', { body })
}

const removeTarget = (name: string) => site.api.call('backup_target.remove', { params: { name } })
const list = (name: string) => site.api.call('backup.list', { params: { name } })
const jobOf = async (volume: string) =>
  (await site.api.call('backup.status')).backups.find(one => one.volume === volume)!
const verify = (target: string, volume: string) =>
  site.api.call('backup.verify', { body: { target, volume, snapshot: null } })

async function findingsOf(target: string): Promise<string[]> {
  const { reasons } = await site.api.call('status.show')
  return reasons.filter(one => one.message.includes(` ${target}`)).map(one => one.code)
}

/** Waits for a job, and fails with its first error. */
async function settle(read: () => Promise<{ state: string; error: unknown } | undefined>) {
  await until('the job', async () => (await read())?.state !== 'running')
  assert.equal((await read())?.error ?? null, null)
}

async function backUp(volume: string, target: string, full = false): Promise<string> {
  await site.api.call('backup.create', { body: { volume, target, full, limit: null } })
  await settle(() => jobOf(volume))
  return (await jobOf(volume)).last!.snapshot
}

let restores = 0
function startRestore(target: string, volume: string, snapshot: string | null = null) {
  const body = { target, volume, snapshot, name: `copy${++restores}`, policy: null }
  return site.api.call('backup.restore', { body: { ...body, skip_damaged: false } })
}

async function assertRestores(image: Buffer, ...backup: Parameters<typeof startRestore>) {
  const { volume, warning } = await startRestore(...backup)
  await settle(async () =>
    (await site.api.call('backup.status')).restores.find(one => one.volume === volume),
  )
  await site.assertContent(volume, image)
  return warning ?? ''
}

async function createFilled(volume: string, seed: number): Promise<Buffer> {
  const image = Buffer.alloc(MiB)
  await createVolume(site.api, volume, image.length)
  await site.write(volume, image, 0, noise(seed, 64 * KiB))
  return image
}

/** Starts an encrypted object, as an intruder could who has only the public part of the key. */
const newObject = () => new (native().BackupObject)(parseAgeKey(goldenKey), null)

async function bytesOf(object: BackupObject): Promise<Buffer> {
  unwrap(await object.writeFile(site.dir, 'object', 'object.tmp'))
  return readFileSync(join(site.dir, 'object'))
}

/** Returns a manifest with some fields changed. It is encrypted, and lists no parts. */
async function forgeManifest({ body }: StoredVersion, changes: object): Promise<Buffer> {
  const object = newObject()
  writeFileSync(join(site.dir, 'object'), body!)
  unwrap(await object.readFile(join(site.dir, 'object')))
  const { mac: _, parts: __, ...fields } = JSON.parse(object.text()!)
  object.setText(JSON.stringify({ ...fields, ...changes }))
  return bytesOf(object)
}

/** Returns a valid part for the snapshot `identity`, with the content of another volume. */
function forgePart(volume: string, identity: string): Promise<Buffer> {
  return site.withExport(volume, async uri => {
    const url = new URL(uri)
    const source = {
      socket: url.searchParams.get('socket')!,
      name: decodeURIComponent(url.pathname.slice(1)),
    }
    const object = newObject()
    const origin = { to: identity, blockSize: 512 }
    const { size } = await site.api.call('volume.show', { params: { name: volume } })
    const transfer = new (native().Transfer)(0)
    const changes = unwrap(await transfer.changes(source, null, 0, 100))
    transfer.close()
    unwrap(await object.pack(source, { origin, start: 0, end: size, changes }))
    return bytesOf(object)
  })
}

function storeGolden(kind: 'plain' | 'encrypted', prefix: string): StoredVersion[] {
  return Object.entries(goldenTargets[kind]).map(([key, content]) =>
    s3.add(`${prefix}/${key}`, Buffer.from(content, key.endsWith('.json') ? 'utf8' : 'base64')),
  )
}

/** Buries each version under junk of every kind, dated before and after it. */
function bury(versions: readonly StoredVersion[]): void {
  for (const { key, body } of versions) {
    s3.add(key, noise(9, body!.length), backdated())
    s3.add(key, body, { ...backdated(), isArchived: true })
    s3.add(key, 'junk', backdated())
    s3.add(key, noise(9, body!.length))
    s3.add(key, null)
  }
}

for (const mode of ['locked', 'past']) {
  test(`the ${mode} view restores a backup of release 1.0 from under junk and a forged marker`, async () => {
    const genuine = storeGolden('encrypted', mode)
    bury(genuine.filter(one => /\/(data|manifests)\//.test(one.key)))
    const folder = s3.find(`^${mode}/data/`)[0]!.key.replace(/[^/]+$/, '')
    s3.add(`${folder}000000000000-000000400000-1.zst.age`, 'x', backdated())
    s3.add(
      `${mode}/manifests/gold/${future.chain.toLowerCase()}/000000.${future.snapshot}.json.age`,
      'x',
    )
    s3.add(`${mode}/shoal-target.json`, '{"format":2}\n')
    await addTarget(mode, mode, mode === 'past' ? { as_of: new Date().toISOString() } : undefined)
    assert.equal(
      (await list(mode)).map(one => one.state),
      ['ok', 'ok'],
    )
    assert.match(await assertRestores(goldenImage(), mode, 'gold'), 'has no valid manifest')
    assert.ok((await verify(mode, 'gold')).ok)
    assert.equal(await findingsOf(mode), ['backup_tampered'])
    s3.remove(s3.find(`^${mode}/`).filter(one => !genuine.includes(one)))
    await verify(mode, 'gold')
    assert.equal(await findingsOf(mode), [])
    await removeTarget(mode)
  })
}

test('without a key, valid versions that differ are refused, and none is guessed', async () => {
  const genuine = storeGolden('plain', 'plain')
  const { key, body } = genuine.find(
    one => one.key.includes('manifests/') && one.key.includes('/000001.'),
  )!
  s3.add(key, JSON.stringify({ ...JSON.parse(`${body}`), block_size: 512 }), backdated())
  await addTarget('plain', 'plain', { lock_ms: dayMs, key: null, encrypt: false })
  assert.match((await failure(startRestore('plain', 'gold'), 'would_lose_data')).why!, 'disputed')
  assert.ok((await findingsOf('plain')).includes('backup_tampered'))
  await removeTarget('plain')
})

test('forgeries with the public key change no restore, and end no chain', async () => {
  await addTarget('signed', 'signed')
  const image = await createFilled('db', 1)
  await createFilled('evil', 2)
  const first = await backUp('db', 'signed')
  const { chain, identity } = (await list('signed'))[0]!
  const [manifest, part] = ['manifests', 'data'].map(one => s3.find(`^signed/${one}/`)[0]!)
  const forged = await forgePart('evil', identity!)
  assert.is(forged.length, part!.body!.length)
  s3.add(part!.key, forged, backdated())
  s3.add(manifest!.key, await forgeManifest(manifest!, {}), backdated())
  for (const note of ['differs', 'damaged', 'verified-20990101-000000'])
    s3.add(`signed/notes/db/${chain}/000000.${note}`, '\n')
  s3.add(`signed/data/db/${chain}/damaged`, '\n')
  await assertRestores(image, 'signed', 'db')

  // Whole backups follow, of which one has the name of the first.
  for (const [at, snapshot] of [first, future.snapshot].entries()) {
    const id = { chain: `2099010${at + 1}${chain.slice(8)}`, snapshot }
    const move = (key: string) => key.replace(chain, id.chain).replace(first, snapshot)
    s3.add(move(manifest!.key), await forgeManifest(manifest!, id))
    s3.add(move(part!.key), forged)
  }
  await assertRestores(image, 'signed', 'db', first)
  assert.match((await failure(startRestore('signed', 'db'), 'conflict')).why!, 'is not signed')
  await site.write('db', image, 0, noise(3, 4 * KiB))
  await assertRestores(image, 'signed', 'db', await backUp('db', 'signed'))
  assert.equal(
    (await list('signed')).map(one => [one.sequence, one.state, one.verified_at]),
    [
      [0, 'ok', null],
      [1, 'ok', null],
      [0, 'unconfirmed', null],
      [0, 'unconfirmed', null],
    ],
  )
  assert.equal(await findingsOf('signed'), ['backup_tampered'])
  await removeTarget('signed')
})

test('a later backup does not enter the past with an earlier date', async () => {
  await addTarget('dates', 'dates')
  const image = await createFilled('dated', 4)
  const first = await backUp('dated', 'dates')
  const as_of = new Date().toISOString()
  await site.write('dated', Buffer.from(image), 0, noise(5, 4 * KiB))
  await backUp('dated', 'dates')
  await removeTarget('dates')
  await addTarget('then', 'dates', { as_of })
  assert.is((await list('then')).length, 1)
  for (const { key, body } of s3.find('^dates/.*/000001\\.')) s3.add(key, body, backdated())
  assert.match(await assertRestores(image, 'then', 'dated'), 'may have been written after')
  // Some servers change the date of a version with its lock.
  for (const one of s3.find('^dates/')) one.timeMs = Date.now() + dayMs
  await assertRestores(image, 'then', 'dated', first)
  await removeTarget('then')
})

test('an interrupted backup resumes after its own parts, and not after those of an intruder', async () => {
  await addTarget('resumed', 'resumed')
  const image = Buffer.alloc(3 * MiB)
  await createVolume(site.api, 'long', image.length)
  await site.write('long', image, 0, Buffer.alloc(image.length, 1))
  s3.denies = (method, key) => method === 'PUT' && /^resumed\/data\/.*\/000000100000-/.test(key)
  // This limit makes parts of 1 MiB, and costs no time because the data is compressible.
  const body = { volume: 'long', target: 'resumed', full: false, limit: 512 * KiB }
  await site.api.call('backup.create', { body })
  await until('the failure', async () => (await jobOf('long')).state === 'failed')
  const [first] = s3.find('^resumed/data/')
  s3.add(first!.key.replace(/[^/]+$/, '000000100000-000000300000-1.zst.age'), 'x')
  s3.denies = () => false
  await until('the backup', async () => (await jobOf('long')).state === 'idle')
  assert.equal(s3.find(first!.key), [first])
  assert.equal(s3.find('^resumed/notes/.*\\.part\\.'), [])
  await assertRestores(image, 'resumed', 'long')
  await verify('resumed', 'long')
  assert.equal(await findingsOf('resumed'), ['backup_tampered'])
  await removeTarget('resumed')
})

test('the right versions get longer locks, whatever the intruder has locked', async () => {
  await addTarget('locks', 'locks')
  await createFilled('held', 6)
  await backUp('held', 'locks')
  const genuine = s3.find('^locks/(data|manifests)/')
  for (const { key, body } of genuine) s3.add(key, noise(9, body!.length), backdated())
  await addTarget('locks', 'locks', { lock_ms: 30 * dayMs })
  await backUp('held', 'locks')
  assert.ok(genuine.every(one => one.lock!.endMs > Date.now() + 29 * dayMs))
  assert.is((await list('locks'))[1]!.sequence, 1)
  await removeTarget('locks')
})

test('retention deletes no good backup for forged notes, names and keys, or for a removed pin', async () => {
  await addTarget('kept', 'kept', { lock_ms: 360 * dayMs })
  await createFilled('old', 7)
  const taken: string[] = []
  for (let count = 0; count < 4; count++) taken.push(await backUp('old', 'kept', true))
  const all = await list('kept')
  const selector = { target: 'kept', volume: 'old', snapshot: taken[0]! }
  await site.api.call('backup.pin', { body: { ...selector, pinned: true } })
  s3.remove(s3.find('^kept/notes/.*pinned'))
  for (const { chain } of all) s3.add(`kept/notes/old/${chain}/000000.damaged`, '\n')
  for (const year of [2097, 2098, 2099]) {
    const chain = `${year}${all[0]!.chain.slice(4)}`
    s3.add(`kept/manifests/old/${chain}/000000.backup-${year}0101-000000-0000.json.age`, 'x')
  }
  // This chain has no manifest, so it expires. A URL would resolve its key to that of a good part.
  const abandoned = `kept/data/old/2001${all[0]!.chain.slice(4)}`
  s3.add(`${abandoned}/000000.junk`, 'x')
  s3.add(`${abandoned}/../${s3.find('^kept/data/')[0]!.key.slice('kept/data/old/'.length)}`, 'x')
  for (const one of s3.find('^kept/')) one.lock = undefined
  const rules = { volume: 'old', target: 'kept', every_ms: 300 * dayMs, keep_ms: dayMs }
  const preview = await site.api.call('backup.preview_retention', { body: rules })
  assert.is(preview[0]!.kept_as, 'pinned')
  const schedule = { ...rules, full_every_ms: null, limit: null }
  await site.api.call('backup.schedule', { body: schedule })
  taken.push(await backUp('old', 'kept'))
  await site.api.call('backup.unschedule', { params: { volume: 'old', target: 'kept' } })
  assert.equal(s3.find('000000.junk'), [])
  assert.equal(
    (await list('kept')).map(one => [one.snapshot, one.state]),
    taken.map(one => [one, 'ok']),
  )
  await removeTarget('kept')
})

const rename = (name: string, to: string) =>
  site.api.call('volume.rename', { params: { name }, body: { name: to } })

test('the locks are extended after a rename, a deletion and a shorter setting', async () => {
  await addTarget('owed', 'owed', { lock_ms: 200 * dayMs })
  const image = await createFilled('first', 9)
  const rules = { every_ms: 100 * dayMs, keep_ms: 900 * dayMs, full_every_ms: null, limit: null }
  await site.api.call('backup.schedule', { body: { volume: 'first', target: 'owed', ...rules } })
  await until('the first backup', async () => (await jobOf('first')).last !== null)
  await settle(() => jobOf('first'))
  await until('the obligation', async () => {
    const { documents } = await askData<ClusterState>(site.peer('p1').dir, 'state.get')
    return documents.some(one => one.body.includes('s3://bucket/owed'))
  })
  const objects = s3.find('^owed/(data|manifests)/')
  const untilLocked = async (days: number) => {
    await addTarget('owed', 'owed', { lock_ms: days * dayMs })
    const endMs = Date.now() + (days - 1) * dayMs
    await until('the upkeep', async () => {
      const target = (await site.api.call('backup_target.list')).find(one => one.name === 'owed')
      return Date.parse(target!.locked_until ?? '') > endMs
    })
    assert.ok(objects.every(one => one.lock!.endMs > endMs))
  }
  await rename('first', 'second')
  await untilLocked(260)
  await assertRestores(image, 'owed', 'second')
  await site.api.call('volume.delete', { params: { name: 'second' } })
  await untilLocked(340)
  await addTarget('owed', 'owed', { lock_ms: null })
  const body = { target: 'owed', volume: 'first', snapshot: null, dry_run: false }
  assert.match(
    (await failure(site.api.call('backup.delete', { body }), 'refused')).message,
    'locked',
  )
})

test('a restored volume keeps the backups of the lost cluster locked', async () => {
  storeGolden('encrypted', 'heir')
  const inherited = s3.find('^heir/(data|manifests)/')
  const isLockedFor = (days: number) =>
    inherited.every(one => (one.lock?.endMs ?? 0) > Date.now() + (days - 1) * dayMs)
  await addTarget('heir', 'heir', { lock_ms: 200 * dayMs })
  const source = { target: 'heir', volume: 'gold' }
  const body = { ...source, snapshot: null, name: 'gold', policy: null, skip_damaged: false }
  await site.api.call('backup.restore', { body })
  await settle(async () =>
    (await site.api.call('backup.status')).restores.find(one => one.volume === 'gold'),
  )
  const rules = { every_ms: 100 * dayMs, keep_ms: 900 * dayMs, full_every_ms: null, limit: null }
  await site.api.call('backup.schedule', { body: { ...source, ...rules } })
  await until('the first backup', async () => (await jobOf('gold')).last !== null)
  await settle(() => jobOf('gold'))
  assert.ok(isLockedFor(200))
  await addTarget('heir', 'heir', { lock_ms: 300 * dayMs })
  await until('the upkeep', async () => isLockedFor(300))
})

test('the backups under a former name are listed and expire, and their loss is reported', async () => {
  await addTarget('moved', 'moved', {})
  await createFilled('early', 10)
  const backUpEarly = () => site.backUpAsScheduled(['early'], 'moved', true)
  const taken = [await backUpEarly(), await backUpEarly()]
  await rename('early', 'late')
  taken.push(await backUp('late', 'moved'))
  const listed = async () =>
    await site.api.call('backup.list', { params: { name: 'moved' }, query: { volume: 'late' } })
  assert.equal(
    (await listed()).map(one => one.snapshot),
    taken,
  )
  const rules = { every_ms: 1_000, keep_ms: 1_000, full_every_ms: dayMs, limit: null }
  await site.api.call('backup.schedule', { body: { volume: 'late', target: 'moved', ...rules } })
  await until('the expiry', async () => (await listed())[0]!.snapshot !== taken[0])
  await site.api.call('backup.unschedule', { params: { volume: 'late', target: 'moved' } })
  await settle(() => jobOf('late'))
  assert.equal(await findingsOf('moved'), [])
  await rename('late', 'last')
  await backUp('last', 'moved')
  s3.remove(s3.find('^moved/manifests/late/'))
  await backUp('last', 'moved')
  assert.equal(await findingsOf('moved'), ['backup_missing'])
  await verify('moved', 'last')
  assert.equal(await findingsOf('moved'), [])
})

test('a chain that disappears is reported, unless Shoal has deleted it', async () => {
  await addTarget('gaps', 'gaps', {})
  await createFilled('lost', 8)
  for (let count = 0; count < 4; count++) await backUp('lost', 'gaps', true)
  const [first, second, , last] = await list('gaps')
  const remove = (snapshot: string | null) =>
    site.api.call('backup.delete', {
      body: { target: 'gaps', volume: 'lost', snapshot, dry_run: false },
    })
  for (const { snapshot } of [first!, last!]) await remove(snapshot)
  await list('gaps')
  assert.equal(await findingsOf('gaps'), [])
  s3.remove(s3.find(second!.chain))
  s3.add(`gaps/notes/lost/${second!.chain}/000000.deleted`, '\n')
  await list('gaps')
  await verify('gaps', 'lost')
  assert.equal(await findingsOf('gaps'), ['backup_missing'])
  await backUp('lost', 'gaps')
  assert.equal(await findingsOf('gaps'), ['backup_missing'])
  await verify('gaps', 'lost')
  assert.equal(await findingsOf('gaps'), [])
  await backUp('lost', 'gaps', true)
  await site.api.call('volume.rename', { params: { name: 'lost' }, body: { name: 'found' } })
  const [oldest] = await list('gaps')
  s3.remove(s3.find(oldest!.chain))
  const left = await list('gaps')
  assert.match(await site.api.call('status.show').then(JSON.stringify), `delete ${oldest!.name}`)
  assert.equal((await remove(oldest!.snapshot)).deleted, [oldest!.name])
  assert.equal([await list('gaps'), await findingsOf('gaps')], [left, []])
  await removeTarget('gaps')
})

test('an object in an archive class is reported until a verification has read it', async () => {
  const genuine = storeGolden('encrypted', 'cold')
  await addTarget('cold', 'cold', {})
  for (const folder of ['data', 'manifests']) {
    const archived = genuine.findLast(one => one.key.startsWith(`cold/${folder}/`))!
    archived.isArchived = true
    assert.match((await failure(verify('cold', 'gold'), 'refused')).message, 'archive class')
    assert.equal(await findingsOf('cold'), ['backup_unverified'])
    archived.isArchived = false
    assert.ok((await verify('cold', 'gold')).ok)
    assert.equal(await findingsOf('cold'), [])
  }
})

test.run()
