// Tests a divided volume as a ublk device of a real kernel (scripts/shoal-lanes.sh).
import { suite } from 'uvu'
import { sized } from '../helpers/size.ts'
import { runWithCluster } from './cluster.ts'
import { requireGuest } from './guest.ts'

requireGuest()
const test = suite('lanes in a guest')

test('a verifying load survives snapshots, kills and a takeover while lanes copy its data', async () => {
  const shape = { peers: 2, disks: 1, volumeSize: '32MiB' }
  const options = { limitSeconds: 1_800, isPaced: true, isVerbose: true }
  await runWithCluster('shoal-lanes', shape, options, { SHOAL_VM_KILLS: String(sized(2, 20)) })
})

test.run()
