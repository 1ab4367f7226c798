// Tests how the daemon notices a lack of processor time, and which OOM score its children get.
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { promisify } from 'node:util'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { readRunQueueTimes } from '../../../src/common/os/thread-times.ts'
import { unprotectChildren } from '../../../src/daemon/oom-score.ts'
import { ProcessorWatch } from '../../../src/daemon/processor-watch.ts'

const test = suite('priority')
const run = promisify(execFile)

test("a child's child has the ordinary OOM score at once, and the daemon keeps its own", async () => {
  const path = '/proc/self/oom_score_adj'
  const own = Number(readFileSync(path, 'utf8'))
  // Only a privileged process may go below 0, so this test raises the ordinary score instead.
  const ordinary = Math.min(own + 500, 1000)
  unprotectChildren(ordinary)
  assert.is(Number((await run('sh', ['-c', `cat ${path} & wait`])).stdout), ordinary)
  assert.is(Number(readFileSync(path, 'utf8')), own)
  await run('/no/such/program').catch(() => undefined)
  assert.is(Number(readFileSync(path, 'utf8')), own)
})

test('long waits for a core are reported for ten minutes, and a new process is no cause', async () => {
  let [nowMs, times] = [0, { waits: 0, waitUs: 0 }]
  const watch = new ProcessorWatch({ ...systemClock, monotonicMs: () => nowMs }, async () => times)
  const codeAfter = async (waits: number, waitUs: number) => {
    times = { waits, waitUs }
    await watch.check()
    return watch.findings()[0]?.code
  }
  assert.is(await codeAfter(1_000, 9_000_000), undefined, 'the first reading')
  assert.is(await codeAfter(2_000, 9_100_000), undefined)
  assert.is(await codeAfter(10, 100), undefined, 'a new process')
  assert.is(await codeAfter(110, 500_100), 'processor_busy')
  assert.is(await codeAfter(210, 5_500_100), 'processor_starved')
  nowMs += 599_000
  assert.is(await codeAfter(1_210, 5_600_000), 'processor_busy')
  nowMs += 1_000
  assert.equal(watch.findings(), [])
})

test('the waits of a real process are read', async () => {
  assert.ok((await readRunQueueTimes(process.pid)).waits > 0)
  assert.equal(await readRunQueueTimes(null), { waits: 0, waitUs: 0 })
})

test.run()
