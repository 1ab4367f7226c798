// Tests when an attach with the driver `auto` uses nbd although the kernel has ublk.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { attachWithAnyDriver, type DriverFacts } from '../../../src/ublk/auto-driver.ts'

const test = suite('the driver auto')
const working: DriverFacts = {
  isLoaded: () => true,
  canUblkGrow: () => true,
  whyUblkFails: async () => null,
  awaitRollback: async () => undefined,
}
const succeed = async (via: string) => via
const failOnUblk = async (via: string) => {
  if (via === 'nbd') return via
  throw new ShoalError('io', 'no device')
}

test('a volume that grows by itself gets nbd if ublk cannot grow', async () => {
  const old = { ...working, canUblkGrow: () => false }
  assert.is(await attachWithAnyDriver(succeed, true, old), 'nbd')
  assert.is(await attachWithAnyDriver(succeed, false, old), 'auto')
  assert.is(await attachWithAnyDriver(succeed, true, working), 'auto')
  assert.is(
    await attachWithAnyDriver(succeed, true, { ...old, isLoaded: one => one === 'ublk' }),
    'auto',
  )
})

test('a failed device is replaced with nbd only if no ublk device can start', async () => {
  const broken = { ...working, whyUblkFails: async () => 'START_DEV: Invalid argument' }
  assert.is(await attachWithAnyDriver(failOnUblk, false, broken), 'nbd')
  assert.is(await attachWithAnyDriver(failOnUblk, false, working).catch(error => error.code), 'io')
})

test.run()
