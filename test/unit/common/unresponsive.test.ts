// Tests that a program which does not end is abandoned, and is not started again meanwhile.
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { runBounded } from '../../../src/common/os/unresponsive.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('unresponsive')

test('returns the output and the status, or that the program is missing', async () => {
  const ending = await runBounded('sh', ['-c', 'echo out; echo err >&2; exit 3'], hangGuardMs)
  assert.equal(ending, { status: 3, stdout: 'out\n', stderr: 'err\n' })
  assert.is(await runBounded('/nonexistent/program', [], hangGuardMs), 'missing')
})

test('a program that hangs is abandoned, and equal commands share one process', async () => {
  assert.is(await runBounded('sleep', ['1000'], 1), 'hung')
  const dir = mkdtempSync(join(tmpdir(), 'shoal-bounded-'))
  const count = () => runBounded('sh', ['-c', 'echo run >>"$0"', join(dir, 'runs')], hangGuardMs)
  await Promise.all([count(), count()])
  await count()
  assert.is(readFileSync(join(dir, 'runs'), 'utf8'), 'run\nrun\n')
  rmSync(dir, { recursive: true })
})

test('a stall of the caller is not taken for a hang of the program', async () => {
  // After this phase of the event loop, the timers run before the program's exit is seen.
  await new Promise(resolve => setImmediate(resolve))
  const ending = runBounded('true', [], 2_000)
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_100)
  assert.equal(await ending, { status: 0, stdout: '', stderr: '' })
})

test.run()
