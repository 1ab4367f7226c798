// Reports on the journal of the long tests, and regenerates docs/internals/long-tests.md from it.
// Usage: long-tests.ts [--pending | --time | --merge JOURNAL...]
//   --pending  list the age of the full run's results, and the tests of the gate that have no valid pass;
//              the exit status is 1 if there is such a test
//   --time     print the time of the whole gate
//   --merge    take over the newer results of other journals, such as those of the nightly workflow
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { gateTimeReport } from './testing/gate-time.ts'
import { Journal } from './testing/journal.ts'
import { LongCatalog } from './testing/long-catalog.ts'
import { pendingTests, recordingWarnings, resultAges } from './testing/pending.ts'

const root = join(import.meta.dirname, '..')
const journal = new Journal(root)

function listPending(catalog: LongCatalog): void {
  const gate = catalog.testsOf('gate')
  const others = catalog.testsOf('long').filter(test => !gate.some(one => one.name === test.name))
  console.log('Results of the full run, which do not block a release:')
  for (const line of resultAges(catalog.digests, journal, others, Date.now())) console.log(line)
  // A setting that is still exported must not let the pass of a shortened test count.
  const pending = pendingTests(catalog.digests, journal, gate, {})
  console.log('\nThe gate:')
  for (const { test, reason } of pending) console.log(`${reason.padEnd(7)}  ${test.name}`)
  console.log(`${pending.length} of its ${gate.length} tests are pending`)
  for (const warning of recordingWarnings(root, process.env)) console.error(warning)
  if (pending.length === 0) return
  console.log('next:  npm run test:gate')
  process.exitCode = 1
}

const flag = { type: 'boolean' } as const
const options = { pending: flag, time: flag, merge: flag }
const { values, positionals } = parseArgs({ options, allowPositionals: true })
if (values.pending) {
  listPending(new LongCatalog(root))
} else if (values.time) {
  console.log(gateTimeReport(new LongCatalog(root), journal, availableParallelism()))
} else if (values.merge) {
  for (const path of positionals) journal.merge(path)
} else {
  journal.writeTable()
}
