// Tests a volume of a real data process as a ublk device of a real kernel (scripts/shoal-smoke.sh).
// Emulation is slow, so all other guest tests belong to the long tier.
import { suite } from 'uvu'
import { runWithCluster } from './cluster.ts'
import { requireGuest } from './guest.ts'

requireGuest()
const test = suite('device of a volume')

test('a volume is attached as a ublk device, stores data and is detached', async () => {
  await runWithCluster('shoal-smoke', { peers: 1, disks: 3 }, { isPaced: true })
})

test.run()
