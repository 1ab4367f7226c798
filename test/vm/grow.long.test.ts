// Grows attached ublk and nbd devices (scripts/shoal-grow.sh). The default kernel cannot grow a ublk
// device; debian-kernels.long.test.ts covers the kernels that can.
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { peerClient, requireGuest, runInGuest } from './guest.ts'

requireGuest()
const SHOAL_VM_PEER = peerClient()
const test = suite('growth of devices')

test('a device grows with its volume or reports why not, and adds no iowait', async () => {
  const cluster = await makeCluster({ peers: 1, disks: 1, volumeSize: `${64 * 2 ** 20 + 1536}B` })
  try {
    const env = { SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir }
    runInGuest('shoal-grow', env, { limitSeconds: 900, cpus: 1, isVerbose: true })
  } finally {
    cluster.remove()
  }
})

test.run()
