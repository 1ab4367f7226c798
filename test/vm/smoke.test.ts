// Tests a volume of a real data process as a ublk device of a real kernel (scripts/shoal-smoke.sh).
// Emulation is slow, so all other guest tests belong to the long tier.
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { requireGuest, runInGuest, serverOf } from './guest.ts'

requireGuest()
const SHOAL_VM_PEER = serverOf('SHOAL_VM_PEER', 'shoal-runtime', 'data-peer')
const test = suite('device of a volume')

test('a volume is attached as a ublk device, stores data and is detached', async () => {
  const cluster = await makeCluster({ peers: 1, disks: 3 })
  try {
    runInGuest('shoal-smoke', { SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir }, { isPaced: true })
  } finally {
    cluster.remove()
  }
})

test.run()
