// Tests what `shoal volume resize` reports about the clients of the volume.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { awaitDeviceGrowth } from '../../../src/cli/device-growth.ts'

const growth = suite('device growth')
const attached = { peer: 'p2', via: 'ublk', read_only: false, generation: 3, transient: false }
const volume = { name: 'db', size: 2 << 20, attached, exports: [] }
const device: Reply<'device.attach'> = {
  ...{ volume: 'db', device: '/dev/shoal/db', path: '/dev/ublkb0', kind: 'ublk', state: 'active' },
  ...{ reason: null, size: 1 << 20, resize_error: null, generation: 3, clients: 0 },
}

growth('waits for a local device to grow', async () => {
  const replies = [[device], [{ ...device, size: volume.size }]]
  assert.equal(await awaitDeviceGrowth(volume, async () => replies.shift()!), [])
  assert.equal(replies, [])
})

growth('explains a device that cannot grow, lags or is on another peer', async () => {
  const notes = async (one: typeof device) =>
    (await awaitDeviceGrowth(volume, async () => [one], 0)).join()
  const advice = /1MiB: too old\n.*container.*shoal umount.*detach db/
  assert.match(await notes({ ...device, resize_error: 'too old' }), advice)
  assert.match(await notes(device), /has not grown yet/)
  assert.match(await notes({ ...device, state: 'fenced', generation: 2 }), /on p2 grows/)
})

growth.run()
