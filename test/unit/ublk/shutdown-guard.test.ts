// Tests which devices the shutdown guard fails, and when. test/vm/shutdown.long.test.ts shuts a machine down.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { createLog } from '../../../src/common/log.ts'
import type { DataPort } from '../../../src/data/client.ts'
import type { ServedDevice } from '../../../src/data/protocol.ts'
import { guardIntervalMs, ShutdownGuard } from '../../../src/ublk/shutdown-guard.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const test = suite('shutdown guard')

/** A machine with one device, which has a request in flight. */
function machine(changes: Partial<ServedDevice> = {}) {
  const clock = new SteppedClock(guardIntervalMs)
  const device = { volume_id: 7, kind: 'ublk', path: '/dev/ublkb0', state: 'active', ...changes }
  const facts = { isStopping: true, isDataUp: true, completed: 0, inFlight: 1 }
  const actions: string[] = []
  const request = async (method: string) => {
    if (!facts.isDataUp) throw new ShoalError('unavailable', 'the data process is not responding')
    if (method === 'device.list') return [device]
    device.state = 'fenced'
    return actions.push(method)
  }
  const guard = new ShutdownGuard({
    data: { request } as unknown as DataPort,
    clock,
    log: createLog('error').child({}, { level: 'silent' }),
    isSystemStopping: async () => facts.isStopping,
    readCounters: async () => ({ ...facts }),
    removeAllDevices: async () => void actions.push('remove all'),
  })
  /** Runs the checks of `seconds`, and returns what the guard has done so far. */
  const after = async (seconds: number, eachTime = () => {}) => {
    for (let ms = 0; ms < seconds * 1000; ms += guardIntervalMs) {
      await clock.pass(guardIntervalMs)
      eachTime()
      await guard.check()
    }
    return actions
  }
  return { facts, after }
}

test('a device without progress fails after 20 s, and within 30 s', async () => {
  const { after } = machine()
  assert.equal(await after(18), [])
  assert.equal(await after(9), ['device.fail'])
})

test('outside a shutdown, a blocked device waits without a limit', async () => {
  const { facts, after } = machine()
  facts.isStopping = false
  assert.equal(await after(300), [])
  facts.isStopping = true
  assert.equal(await after(3), ['device.fail'])
})

test('neither a slow device nor an idle one fails', async () => {
  const { facts, after } = machine()
  assert.equal(await after(90, () => facts.completed++), [])
  facts.inFlight = 0
  assert.equal(await after(90), [])
})

test('a device fails if only some of its placement groups serve', async () => {
  const { facts, after } = machine({ pgs: 8, pgs_active: 7 })
  assert.equal(await after(27, () => facts.completed++), ['device.fail'])
})

test('a device that waits for its recovery fails, although the kernel counts no request', async () => {
  const { facts, after } = machine({ state: 'recovering' })
  facts.inFlight = 0
  assert.equal(await after(27), ['device.fail'])
})

test('without a data process, the devices are removed once, and only during a shutdown', async () => {
  const { facts, after } = machine()
  Object.assign(facts, { isDataUp: false, isStopping: false })
  assert.equal(await after(60), [])
  facts.isStopping = true
  assert.equal(await after(60), ['remove all'])
})

test.run()
