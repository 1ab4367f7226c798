// Tests one volume of a real data process as a ublk device of a real kernel
// (scripts/shoal-filesystems.sh). shoal.long.test.ts covers more cases.
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { peerClient, requireGuest, runInGuest } from './guest.ts'

requireGuest()
const SHOAL_VM_PEER = peerClient()
const test = suite('device of a volume')

test('a ublk device supports file systems, discard and detach, and survives kill -9', async () => {
  const cluster = await makeCluster({ peers: 1, disks: 3 })
  try {
    runInGuest('shoal-filesystems', { SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir })
  } finally {
    cluster.remove()
  }
})

test.run()
