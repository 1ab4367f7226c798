// Tests a target in a real directory: its key without the marker, the digests of parts, the marks of
// release 1.0, and a file system that hangs.
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import {
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { DirectoryBucket, Extensions, type Locks } from '../../../src/services/buckets/bucket.ts'
import { Archive } from '../../../src/services/protection/backups/format/archive.ts'
import type { Entry } from '../../../src/services/protection/backups/format/catalog.ts'
import { Configurations } from '../../../src/services/protection/backups/format/configurations.ts'
import { manifestKey } from '../../../src/services/protection/backups/format/layout.ts'
import { parseAgeKey } from '../../../src/services/protection/backups/targets/age-key.ts'
import { MountedDirectory } from '../../../src/services/protection/backups/targets/mounted-directory.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { goldenKey, unpackGoldenTarget } from '../../helpers/fixtures/golden-backups.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { until } from '../../helpers/until.ts'

const test = suite('backup archive')
const dir = mkdtempSync(join(tmpdir(), 'shoal-archive-'))
const marker = join(dir, 'shoal-target.json')
const [rightKey, wrongKey] = [parseAgeKey(goldenKey), Buffer.alloc(32, 7)]
const open = (key: Buffer | null) => new Archive('t', new DirectoryBucket(dir), key)

test.before.each(() => {
  mkdirSync(dir, { recursive: true })
})
test.after.each(() => rmSync(dir, { recursive: true }))

test('without the marker, the manifests decide whether a key fits', async () => {
  unpackGoldenTarget('encrypted', dir)
  rmSync(marker)
  assert.match((await failure(open(wrongKey).marker.check(true), 'refused')).why!, 'another key')
  assert.match((await failure(open(null).marker.check(true), 'refused')).why!, 'no key was given')
  assert.not(existsSync(marker))
  await open(rightKey).marker.check(false)
  assert.ok(existsSync(marker))
})

test('a plain target without the marker refuses a key', async () => {
  unpackGoldenTarget('plain', dir)
  rmSync(marker)
  assert.match((await failure(open(rightKey).marker.check(true), 'refused')).why!, 'not encrypted')
})

test('the right key is accepted after release 1.0 has marked the target with a wrong one', async () => {
  unpackGoldenTarget('encrypted', dir)
  writeFileSync(marker, `{"format":1,"key_id":"${'0'.repeat(32)}"}\n`)
  await open(rightKey).marker.check(true)
  await failure(open(wrongKey).marker.check(true), 'refused')
})

test('an empty directory is no target, because it may not be mounted', async () => {
  await failure(open(null).marker.check(false), 'unavailable')
})

test('a directory that is unmounted during a job is neither read as empty nor written to', async () => {
  unpackGoldenTarget('plain', dir)
  const archive = new Archive('t', new MountedDirectory('t', new DirectoryBucket(dir)), null)
  // The manifests also show that it is mounted.
  rmSync(marker)
  const [id] = await archive.backups('gold')
  const { identity, parts } = (await archive.chain(id!)).links[0]!
  rmSync(dir, { recursive: true })
  mkdirSync(dir)
  const { signal } = new AbortController()
  await failure(archive.parts.load(identity!, parts[0]!, signal), 'unavailable')
  await failure(archive.parts.verify(identity!, parts[0]!, signal), 'unavailable')
  await failure(archive.backups(null), 'unavailable')
  await failure(archive.bucket.folders('data/'), 'unavailable')
  await failure(archive.bucket.delete(parts[0]!.key), 'unavailable')
  await failure(archive.objects.putText('data/part', 'data'), 'unavailable')
  assert.equal(readdirSync(dir), [])
})

for (const kind of ['plain', 'encrypted'] as const) {
  test(`a restore compares the SHA-256 of every ${kind} part with that in its manifest`, async () => {
    unpackGoldenTarget(kind, dir)
    const archive = open(kind === 'encrypted' ? rightKey : null)
    const { signal } = new AbortController()
    const { links } = await archive.chain((await archive.backups('gold')).at(-1)!)
    const parts = links.flatMap(link => link.parts.map(part => ({ link, part })))
    assert.ok(parts.length > 1)
    for (const { link, part } of parts) {
      const load = async (digest: string) => {
        const content = await archive.parts.load(link.identity!, { ...part, digest }, signal)
        content?.part.close()
        return content?.digest
      }
      const stored = readFileSync(join(dir, part.key))
      const { digest } = (await archive.parts.verify(link.identity!, part, signal))!
      if (kind === 'plain') assert.is(digest, createHash('sha256').update(stored).digest('hex'))
      assert.is(await load(digest!), digest)
      // The object is intact and has the right key, so only its digest shows that it is another one.
      assert.is(await load('0'.repeat(64)), undefined)
    }
  })
}

test('junk at the position of a backup is not listed, so nothing advises its deletion', async () => {
  unpackGoldenTarget('plain', dir)
  const before = await open(null).backups('gold')
  const junk = manifestKey({ ...before[0]!, snapshot: 'backup-20300101-000000-1' })
  writeFileSync(join(dir, junk), 'x')
  assert.is((await open(null).catalog('gold')).length, before.length + 1)
  assert.equal(await open(null).backups('gold'), before)
})

test('the empty folder of a deleted chain is not deleted again with each backup', async () => {
  for (const chain of ['empty', 'abandoned'])
    mkdirSync(join(dir, 'data/db', chain), { recursive: true })
  writeFileSync(join(dir, 'data/db/abandoned/part'), 'x')
  assert.equal(await open(null).chains('db', []), ['abandoned'])
})

test('a chain that release 1.0 has marked is damaged until it is verified', async () => {
  unpackGoldenTarget('plain', dir)
  const archive = open(null)
  const intact = async () => (await archive.catalog('gold', [])).map(one => one.isIntact)
  assert.equal(await intact(), [true, true])
  const [full] = await archive.backups('gold')
  writeFileSync(join(dir, 'data/gold', full!.chain, 'damaged'), 'damaged\n')
  assert.equal(await intact(), [false, false])
  await archive.notes.add(full!, 'verified-20300101-000000')
  assert.equal(await intact(), [true, false])
})

test('the locks of a whole chain are extended although a pin has extended its start', async () => {
  unpackGoldenTarget('plain', dir)
  const ends = new Map<string, number>()
  const locks: Locks = {
    nextEndMs: () => 1,
    endOf: async ({ key }) => ends.get(key) ?? null,
    extend: async ({ key }, endMs) => ends.set(key, endMs).has(key),
    extensions: new Extensions(),
  }
  const archive = new Archive('t', Object.assign(new DirectoryBucket(dir), { locks }), null)
  const all = await archive.backups('gold')
  await archive.extendLocks(all[0]!)
  assert.equal(await archive.lockEnds(all), [1, null])
  await archive.extendLocks(all[1]!)
  assert.equal([await archive.lockEnds(all), ends.size], [[1, 1], 5])
  ends.clear()
  await archive.extendLocks(all[1]!)
  assert.is(ends.size, 0)
})

test('of a pin and a deletion that overlap, one fails', async () => {
  unpackGoldenTarget('plain', dir)
  const archive = open(null)
  const [full, increment] = (await archive.backups('gold')) as [Entry, Entry]
  await archive.notes.add(increment, 'pinned')
  await archive.refuseIfDeleting(increment)
  await failure(archive.deleteFrom(full), 'refused')
  assert.is((await open(null).backups('gold')).length, 2)
  await archive.notes.remove(increment, text => text === 'pinned')
  await archive.deleteFrom(increment)
  await failure(archive.refuseIfDeleting(increment), 'conflict')
  await archive.notes.add(full, 'deleted')
  await failure(archive.refuseIfDeleting(full), 'conflict')
})

test('a backup of release 1.0 has the lineage of the next one, unless its volume is younger', async () => {
  unpackGoldenTarget('plain', dir)
  const lineagesWith = async (volume_created_at: string) => {
    const [{ manifest, chain }] = (await open(null).backups('gold')) as [Entry]
    const later = { chain: `2099${chain.slice(4)}`, volume_id: 7, lineage: 'l', volume_created_at }
    await open(null).manifests.put({ ...manifest!, ...later })
    return (await open(null).backups('gold')).map(one => one.lineage === 'l')
  }
  assert.equal(await lineagesWith('2000-01-01T00:00:00.000Z'), [true, true, true])
  assert.equal(await lineagesWith('2098-01-01T00:00:00.000Z'), [false, false, true])
})

test('a call that hangs times out, and no other starts until it has returned', async () => {
  const clock = new SteppedClock(10_000)
  const archive = new Archive('t', new DirectoryBucket(dir, clock), null)
  execFileSync('mkfifo', [marker])
  const hung = failure(archive.marker.check(false), 'unavailable')
  await clock.pass(60_000)
  assert.match((await hung).message, 'does not respond')
  await failure(archive.backups(null), 'unavailable')
  writeFileSync(marker, '')
  await until('the end of the call', async () => (await archive.backups(null)).length === 0)
})

test('the newest signed configuration counts, and neither a forgery nor a copy of an older one', async () => {
  const { objects } = open(rightKey)
  const configurations = new Configurations(objects, 'c')
  for (const document of ['first', 'second', 'second'])
    await configurations.save({ cluster: 'prod', volumes: [], document }, 0)
  const saved = (await configurations.newest())!
  const pathOf = (sequence: number) => join(dir, `config/c/00000000${sequence}.json.age`)
  copyFileSync(pathOf(0), pathOf(2))
  const forged = JSON.stringify({ ...saved, sequence: 3, document: 'forged' })
  await objects.putText('config/c/000000003.json', forged)
  assert.equal(
    [saved.sequence, saved.document, await configurations.newest()],
    [1, 'second', saved],
  )
})

test('only the owner can read what is written, and the older files beside it', async () => {
  const modeOf = (...path: string[]) => statSync(join(dir, ...path)).mode & 0o777
  mkdirSync(join(dir, 'data'))
  chmodSync(join(dir, 'data'), 0o755)
  chmodSync(dir, 0o755)
  const archive = open(null)
  await archive.marker.check(true)
  for (const top of ['data', 'manifests']) {
    await archive.objects.putText(`${top}/db/object`, 'text')
    assert.equal([modeOf(top), modeOf(top, 'db'), modeOf(top, 'db/object')], [0o700, 0o700, 0o600])
  }
  // The directory itself is the operator's.
  assert.equal([modeOf(), modeOf('shoal-target.json')], [0o755, 0o600])
})

test.run()
