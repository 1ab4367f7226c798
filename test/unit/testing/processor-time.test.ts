// Tests that the runner counts the processor time of everything that a test starts.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { runLimited } from '../../../scripts/testing/process.ts'
import { processorTimeReport, totalCpuMs } from '../../../scripts/testing/processor-time.ts'
import { passedOne } from '../../../scripts/testing/result.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('processor time')
const limits = { limitMs: hangGuardMs }
const busyMs = 300
const busyLoop = `const used = () => process.cpuUsage().user; while (used() < ${busyMs * 1000});`

test('a daemon counts although its parent has not waited for it', async () => {
  // The inner shell ends at once, and leaves an orphan in another session. `kill -0` finds a zombie too.
  const start = `setsid "$0" -e "$1" >/dev/null & echo $!`
  const script = `pid=$(sh -c '${start}' "$0" "$1"); while kill -0 $pid; do sleep 0.1; done`
  const before = totalCpuMs()
  const { code, cpuMs } = await runLimited('sh', ['-c', script, process.execPath, busyLoop], limits)
  assert.is(code, 0)
  assert.ok(cpuMs >= busyMs, `${cpuMs} ms`)
  assert.ok(totalCpuMs() - before >= busyMs)
})

test('a daemon that outlives a command delays neither its result nor its exit code', async () => {
  const script = 'setsid sleep 600 >/dev/null 2>&1 & echo $!; sleep 0.1; exit 3'
  const { code, output, timedOut } = await runLimited('sh', ['-c', script], limits)
  try {
    process.kill(Number(output))
  } catch {
    // On a loaded machine, the runner may have killed it before it left the process group.
  }
  assert.equal([code, timedOut], [3, false])
})

test('a signal, a missing program and a missing folder are failures', async () => {
  assert.is((await runLimited('sh', ['-c', 'kill -KILL $$'], limits)).code, null)
  const missing = await runLimited('/no/such/program', [], limits)
  assert.is(missing.code, 127)
  assert.match(missing.output, '/no/such/program')
  assert.is((await runLimited('true', [], { ...limits, cwd: '/no/such/folder' })).code, 127)
})

test('a limit that ends before the command has started still kills it', async () => {
  const { code, timedOut } = await runLimited('sleep', ['600'], { limitMs: 0 })
  assert.equal([code, timedOut], [null, true])
})

test('the report adds up each stage, and shows the rest', () => {
  const seconds = { 'rust sim': 5, 'e2e/a.test.ts': 2, 'rust store': 1, 'tidy.test.ts': 3 }
  const results = Object.entries(seconds).map(([name, used]) =>
    passedOne(name, { ms: 0, cpuMs: used * 1000 }),
  )
  const [largest, stages, total] = processorTimeReport(results, 15_000).split('\n')
  assert.match(largest!, 'rust sim 5 s, tidy.test.ts 3 s')
  assert.is(stages, 'by stage: rust 6 s, e2e 2 s, tidy 3 s, other 4 s')
  assert.is(total, 'processor time: 15 s')
})

test.run()
