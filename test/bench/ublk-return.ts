// Measures the time from `kill -9` of a data process to the first completed I/O on its ublk device,
// in a guest whose clock counts instructions. Usage, as root: `bin/with-node
// test/bench/ublk-return.ts [TRIALS]`
import { makeCluster } from '../vm/cluster.ts'
import { peerClient, requireGuest, runInGuest } from '../vm/guest.ts'

requireGuest()
const SHOAL_VM_PEER = peerClient()
const args = [process.argv[2] ?? '50']
const options = { limitSeconds: 3_600, memoryMib: 3072, countsInstructions: true, args }
const cluster = await makeCluster({ peers: 3, disks: 1, volumeSize: '64MiB' })
try {
  console.log(runInGuest('shoal-return', { SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir }, options))
} finally {
  cluster.remove()
}
