// Checks that this version reads the golden backup targets, and gives their objects the same names
// (docs/internals/formats/backup-target.md). test/e2e/sites/second-site.test.ts restores one of them,
// and compares a new backup with the other.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { DirectoryBucket } from '../../src/services/buckets/bucket.ts'
import { Archive } from '../../src/services/protection/backups/format/archive.ts'
import {
  manifestKey,
  partKey,
  partPrefix,
} from '../../src/services/protection/backups/format/layout.ts'
import { Signer } from '../../src/services/protection/backups/format/signer.ts'
import { parseAgeKey } from '../../src/services/protection/backups/targets/age-key.ts'
import { failure } from '../helpers/fixtures/api-fixture.ts'
import { goldenKey, goldenTargets, unpackGoldenTarget } from '../helpers/fixtures/golden-backups.ts'

const test = suite('golden backup targets')
const dir = mkdtempSync(join(tmpdir(), 'shoal-golden-'))
test.after(() => rmSync(dir, { recursive: true }))

for (const kind of ['plain', 'encrypted'] as const) {
  test(`every object of the ${kind} target is found and passes its checks`, async () => {
    unpackGoldenTarget(kind, join(dir, kind))
    const key = kind === 'plain' ? null : parseAgeKey(goldenKey)
    const archive = new Archive(kind, new DirectoryBucket(join(dir, kind)), key)
    await archive.marker.check(false)
    const all = await archive.backups('gold')
    const { links, size, isComplete } = await archive.chain(all.at(-1)!)
    assert.equal([isComplete, size], [true, 6 * 2 ** 20])
    const names = all.map(manifestKey)
    const { signal } = new AbortController()
    for (const link of links) {
      for (const part of link.parts) {
        assert.ok(await archive.parts.load(link.identity!, part, signal), part.key)
        names.push(partKey(partPrefix(link.manifest!, link.identity!), part))
      }
    }
    const keys = [...names.map(name => (key ? `${name}.age` : name)), 'shoal-target.json']
    assert.equal(keys.sort(), Object.keys(goldenTargets[kind]).sort())
  })
}

test('a target of a newer format is refused with that format, and left unchanged', async () => {
  unpackGoldenTarget('plain', join(dir, 'newer'))
  const [marker, text] = [join(dir, 'newer/shoal-target.json'), '{"format":2,"keys":[]}\n']
  writeFileSync(marker, text)
  const archive = new Archive('newer', new DirectoryBucket(join(dir, 'newer')), null)
  const error = await failure(archive.marker.check(true), 'unsupported')
  assert.match(error.why!, 'it has the format 2')
  assert.is(readFileSync(marker, 'utf8'), text)
})

// Python's module `hmac` has computed these codes from the description of the format.
const signedMarker =
  '{\n  "format": 2,\n  "mac": "daf8f6b0dcc99734ea698b18e94563a343c9a35895f01ed6ae272a07c356cea1"\n}\n'
const noteTag = 'bb801379a50cb4be8374e04a56c9087b'

test('texts and names are signed as the format says', () => {
  const signer = new Signer(parseAgeKey(goldenKey))
  assert.is(signer.sign({ format: 2 }), signedMarker)
  assert.is(signer.tagged('notes/v/c/000000.deleted'), `notes/v/c/000000.deleted.${noteTag}`)
  assert.is(signer.check(signedMarker.replace('2', '3')), 'forged')
  assert.is(new Signer(Buffer.alloc(32, 7)).check(signedMarker), 'forged')
})

test('in a target with a key, only a signed marker announces a newer format', async () => {
  const root = join(dir, 'signed')
  unpackGoldenTarget('encrypted', root)
  const { marker } = new Archive('signed', new DirectoryBucket(root), parseAgeKey(goldenKey))
  writeFileSync(join(root, 'shoal-target.json'), '{"format":2}\n')
  await marker.check(true)
  writeFileSync(join(root, 'shoal-target.json'), signedMarker)
  await failure(marker.check(true), 'unsupported')
})

test.run()
