// Regenerates docs/internals/long-tests.md, after a long test was added or a note in the journal was edited.
// With --pending, it instead lists the long tests that have no valid pass for this checkout, and the time
// that they will take on this machine. The exit status is then 1 if one of them blocks a release.
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { Journal } from './testing/journal.ts'
import { LongPlan } from './testing/long-plan.ts'
import { blocksRelease, pendingTests, recordingWarnings } from './testing/pending.ts'
import { estimateSeconds, widthFor } from './testing/pool.ts'
import { describeLongTests, longTests } from './testing/stages.ts'

const root = join(import.meta.dirname, '..')
const journal = new Journal(root, longTests(root))

function listPending(): void {
  const tests = describeLongTests(root)
  // A setting that is still exported must not let the pass of a shortened test count.
  const pending = pendingTests(root, journal, tests, {})
  for (const { test, reason } of pending) console.log(`${reason.padEnd(7)}  ${test.name}`)
  console.log(`${pending.length} of ${tests.length} long tests are pending`)
  for (const warning of recordingWarnings(root, process.env)) console.error(warning)
  if (!pending.some(blocksRelease)) return
  const plan = new LongPlan(root, journal)
  const planned = pending.map(({ test }) => plan.of(test, true))
  const hours = estimateSeconds(planned, widthFor(availableParallelism())) / 3600
  console.log(`next:  npm run test:long -- --resume (about ${hours.toFixed(1)} hours)`)
  process.exitCode = 1
}

if (parseArgs({ options: { pending: { type: 'boolean' } } }).values.pending) listPending()
else journal.writeTable()
