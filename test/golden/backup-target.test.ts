// Checks that this version reads the golden backup targets, and gives their objects the same names
// (docs/internals/formats/backup-target.md). test/e2e/sites/second-site.test.ts restores one of them,
// and compares a new backup with the other.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { native } from '../../src/native.ts'
import { parseAgeKey } from '../../src/services/backups/age-key.ts'
import { Archive, unpackPart } from '../../src/services/backups/archive.ts'
import { DirectoryBucket } from '../../src/services/backups/bucket.ts'
import { manifestKey, partKey, partPrefix } from '../../src/services/backups/layout.ts'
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
    await archive.checkMarker(false)
    const all = await archive.backups('gold')
    const { links, size, isComplete } = await archive.chain(all.at(-1)!, all)
    assert.equal([isComplete, size], [true, 6 * 2 ** 20])
    const names = all.map(manifestKey)
    const { signal } = new AbortController()
    // A part must not be affected by what the one before has left in the buffer.
    const buffer = new (native().PartBuffer)()
    for (const link of links) {
      for (const part of link.parts) {
        const object = await archive.load(part)
        object!.useBuffer(buffer)
        assert.ok(await unpackPart(object, link, part, null, signal), part.key)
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
  const error = await failure(archive.checkMarker(true), 'unsupported')
  assert.match(error.why!, 'it has the format 2')
  assert.is(readFileSync(marker, 'utf8'), text)
})

test.run()
