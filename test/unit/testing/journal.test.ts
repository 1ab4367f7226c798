// Tests the journal from which a run of the long tier resumes.
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Background } from '../../../scripts/testing/background.ts'
import { noCache } from '../../../scripts/testing/inputs/cache.ts'
import {
  Journal,
  journalPath,
  outputPath,
  type Run,
  tablePath,
} from '../../../scripts/testing/journal.ts'
import { failedOne, passedOne } from '../../../scripts/testing/result.ts'
import { allStages, longTests } from '../../../scripts/testing/stages.ts'

const test = suite('journal of the long tier')
const names = [
  'rust store',
  'e2e/a.long.test.ts',
  'e2e/b.long.test.ts',
  'vm/c.long.test.ts',
] as const
const [crate, a, b] = names
const run: Run = { commit: '0123abcd', build: 'release', date: '2026-01-02' }
let dir: string
const open = () => new Journal(dir, names)
const read = (path: string) => readFileSync(join(dir, path), 'utf8')

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-journal-'))
})
test.after.each(() => rmSync(dir, { recursive: true }))

test('a later run repeats the tests that failed, were skipped or did not run', () => {
  open().record({ ...passedOne(crate, 0), inputs: 'digest' }, run)
  open().record(failedOne(a, 0, ''), run)
  open().record({ ...passedOne(b, 0), skipped: [{ name: b, reason: 'needs root' }] }, run)
  assert.equal(
    names.map(name => open().whyPending(name, ['digest'])),
    [undefined, 'failed', 'skipped', 'missing'],
  )
  assert.match(read(tablePath), 'Of 4 tests: 1 passed, 1 failed, 1 skipped, 1 not run.')
  assert.match(read(tablePath), '| needs root |\n| `vm/c` | not run |')
})

test('other tests are not recorded', () => {
  open().record(failedOne('e2e/a.test.ts', 0, ''), run)
  assert.not(existsSync(join(dir, journalPath)))
})

test('a failure keeps its output and names its case until the test passes', () => {
  const output = 'before\n   FAIL  disks  "a | b"\n    after\n'
  open().record(failedOne(a, 61_400, output), run)
  assert.is(read(`${outputPath}/${a}.txt`), output)
  const row =
    '| `e2e/a` | **failed** | 0 of 1 | 61 | 0123abcd | release | 2026-01-02 | disks "a \\| b" |'
  assert.match(read(tablePath), row)
  open().record(passedOne(a, 0), run)
  assert.not(existsSync(join(dir, outputPath, `${a}.txt`)))
  assert.not.match(read(tablePath), 'disks')
})

test('a cause that is entered during a run survives the results of other tests', () => {
  const journal = open()
  journal.record(failedOne(a, 0, 'output\nhit its limit'), run)
  writeFileSync(join(dir, journalPath), read(journalPath).replace('hit its limit', 'the cause'))
  journal.record(passedOne(b, 0), run)
  assert.match(read(tablePath), '| the cause |')
})

test('the stages ask for every long test by the name of its row', async () => {
  const root = join(import.meta.dirname, '../../..')
  const asked: string[] = []
  const isWanted = (name: string) => {
    asked.push(name)
    return false
  }
  const stages = allStages(root, 'long', new Background(() => undefined), {
    isWanted,
    keepsAddon: true,
    cache: noCache,
  })
  for (const stage of stages.filter(({ name }) => name !== 'style' && name !== 'lint'))
    assert.ok((await stage.run(undefined).next()).done, stage.name)
  assert.ok(longTests(root).includes('vm/shoal.long.test.ts'))
  assert.equal(
    longTests(root).filter(name => !asked.includes(name)),
    [],
  )
})

test.run()
