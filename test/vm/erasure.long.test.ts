// Tests ext4 on an erasure-coded volume while one of its peers is killed (scripts/shoal-erasure.sh).
import { suite } from 'uvu'
import { makeCluster } from './cluster.ts'
import { peerClient, requireGuest, runInGuest } from './guest.ts'

requireGuest()
const SHOAL_VM_PEER = peerClient()
const test = suite('device of an erasure-coded volume')

test('ext4 on 2+1 passes verification with one peer killed', async () => {
  const cluster = await makeCluster({ peers: 3, disks: 1, volumeSize: '64MiB', ec: '2+1' })
  try {
    const env = { SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir }
    runInGuest('shoal-erasure', env, { limitSeconds: 900, isVerbose: true })
  } finally {
    cluster.remove()
  }
})

test.run()
