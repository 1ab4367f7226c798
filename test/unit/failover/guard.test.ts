// Runs the real guard process on a workload that is only a file (rule W2).
import { execFileSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock as clock } from '../../../src/common/clock.ts'
import { readPidFile } from '../../../src/common/os/process-identity.ts'
import { controls, Guard } from '../../../src/services/failover/workloads/guard.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('guard')
const control = `start() { : >asked; while [ -e slow ]; do sleep 0.05; done; : >alive; }
has_ended() { [ ! -e alive ]; }
is_gone() { has_ended && [ ! -e blocked ]; }
sleep() { : >"slept-$1"; command sleep "$1"; }
terminate() { rm -f alive; : >killed; }
explain() { echo status 3; }
`
let runDir = ''
let guard: Guard
const open = () =>
  new Guard({ control, target: 't', runDir, logPath: join(runDir, 'log'), holdMs: 500, clock })
const has = (name: string) => existsSync(join(runDir, name))
const start = () => guard.start(clock.monotonicMs() + hangGuardMs)
const reaches = (state: string) => until(state, () => guard.state === state)

test.before.each(() => {
  runDir = mkdtempSync(join(tmpdir(), 'shoal-guard-'))
  guard = open()
})

test.after.each(async () => {
  await guard.kill()
  await reaches('stopped')
  rmSync(runDir, { recursive: true })
})

test('the workload ends at the deadline without any call', async () => {
  await guard.start(clock.monotonicMs() + 500)
  await reaches('stopped')
  assert.equal([has('killed'), has('alive')], [true, false])
})

test('nothing starts after the deadline', async () => {
  await guard.start(clock.monotonicMs())
  await reaches('stopped')
  assert.not(has('asked'))
})

test('a start that completes after the kill is killed too', async () => {
  writeFileSync(join(runDir, 'slow'), '')
  await start()
  await until('the start', () => has('asked'))
  await guard.kill()
  await until('the first kill', () => has('killed'))
  assert.is(guard.state, 'ending')
  rmSync(join(runDir, 'slow'))
  await reaches('stopped')
  assert.equal([has('returned'), has('alive')], [true, false])
})

test('the kill of a process that waits for its volume is repeated less often', async () => {
  await start()
  await reaches('running')
  writeFileSync(join(runDir, 'blocked'), '')
  await guard.kill()
  await until('a pause of half the hold time', () => has('slept-0.25'))
  assert.is(guard.state, 'ending')
  rmSync(join(runDir, 'blocked'))
})

test('the next control process finds the workload, and learns of its exit', async () => {
  await start()
  guard = open()
  await reaches('running')
  rmSync(join(runDir, 'alive'))
  await reaches('exited')
  assert.is(guard.lastWords(), 'status 3')
})

test('a workload whose guard has died can still be killed', async () => {
  await start()
  await reaches('running')
  process.kill(readPidFile(join(runDir, 'server.pid'))!.pid, 'SIGKILL')
  await reaches('ending')
  await guard.kill()
  await reaches('stopped')
  assert.not(has('alive'))
})

test('a unit that would outlive its kill is refused', () => {
  const inspect = (type: string, trigger: string) => {
    const shown = `Type=${type}\nTriggeredBy=${trigger}\nLoadState=loaded\nActiveState=inactive`
    const script = `systemctl() { echo "$0"; }\n${controls.unit}inspect`
    return execFileSync('sh', ['-c', script, shown], { encoding: 'utf8' })
  }
  assert.is(inspect('forking', ''), '')
  assert.match(inspect('oneshot', ''), 'cannot be watched or killed')
  assert.match(inspect('simple', 'app.socket'), 'mask that')
})

test.run()
