// Tests the journal from which a run of the long tier resumes.
import { existsSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  Journal,
  journalPath,
  outputPath,
  type Run,
  tablePath,
} from '../../../scripts/testing/journal.ts'
import { failedOne, passedOne, type Result } from '../../../scripts/testing/result.ts'
import { noTime } from './sample-checkout.ts'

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
const open = () => new Journal(dir)
const record = (result: Result, date = run.date) => open().record(result, { ...run, date }, names)
const read = (path: string) => readFileSync(join(dir, path), 'utf8')

test.before.each(() => {
  dir = mkdtempSync(join(tmpdir(), 'shoal-journal-'))
})
test.after.each(() => rmSync(dir, { recursive: true }))

test('the table counts the outcomes', () => {
  record(passedOne(crate, noTime))
  record(failedOne(a, noTime, ''))
  record({ ...passedOne(b, noTime), skipped: [{ name: b, reason: 'needs root' }] })
  assert.match(read(tablePath), 'Of 3 results: 1 passed, 1 failed, 1 skipped.')
  assert.match(read(tablePath), '| needs root |')
})

test('other tests are not recorded, and a deleted test loses its entry', () => {
  record(failedOne('e2e/a.test.ts', noTime, ''))
  assert.not(existsSync(join(dir, journalPath)))
  record(passedOne(a, noTime))
  open().record(passedOne(b, noTime), run, [b])
  assert.equal([...open().entries().keys()], [b])
})

test('a failure keeps its output and names its case until the test passes', () => {
  const output = 'before\n   FAIL  disks  "a | b"\n    after\n'
  record(failedOne(a, { ms: 61_400, cpuMs: 90_000 }, output), '2026-01-02T03:04:05.000Z')
  assert.is(read(`${outputPath}/${a}.txt`), output)
  const row =
    '| `e2e/a` | **failed** | 0 of 1 | 61 | 90 | 0123abcd | release | 2026-01-02 | disks "a \\| b" |'
  assert.match(read(tablePath), row)
  record(passedOne(a, noTime))
  assert.not(existsSync(join(dir, outputPath, `${a}.txt`)))
  assert.not.match(read(tablePath), 'disks')
})

test('a cause that is entered during a run survives the results of other tests', () => {
  const journal = open()
  journal.record(failedOne(a, noTime, 'output\nhit its limit'), run, names)
  writeFileSync(join(dir, journalPath), read(journalPath).replace('hit its limit', 'the cause'))
  journal.record(passedOne(b, noTime), run, names)
  assert.match(read(tablePath), '| the cause |')
})

test('a skip shows the last pass, and does not replace a failure', () => {
  const skip = { ...passedOne(a, noTime), skipped: [{ name: a, reason: 'absent' }] }
  for (const result of [passedOne(a, noTime), skip, skip]) record(result)
  assert.match(read(tablePath), 'skipped (passed on 0123abcd)')
  for (const result of [failedOne(a, noTime, ''), skip]) record(result)
  assert.is(open().entries().get(a)!.outcome, 'failed')
})

test('a merge keeps the newest result of each test, also if that is a failure', () => {
  const other = join(dir, 'other.jsonl')
  record(failedOne(a, noTime, ''), '2026-01-02T10:00:00.000Z')
  record(failedOne(b, noTime, ''))
  record(passedOne(crate, noTime))
  renameSync(join(dir, journalPath), other)
  record(passedOne(a, noTime))
  record(passedOne(b, noTime), '2026-01-02T09:00:00.000Z')
  open().merge(other)
  assert.equal(
    [a, b, crate].map(name => open().entries().get(name)!.outcome),
    ['failed', 'passed', 'passed'],
  )
})

test.run()
