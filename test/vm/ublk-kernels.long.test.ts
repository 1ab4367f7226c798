// Tests ublk devices without each command and flag that older kernels lack (scripts/ublk-kernels.sh).
import { suite } from 'uvu'
import { runWithCluster } from './cluster.ts'
import { requireGuest } from './guest.ts'

requireGuest()
const test = suite('ublk on older kernels')

test('no device leaks, whatever the driver lacks', async () => {
  const shape = { peers: 1, disks: 1, volumeSize: '16MiB' }
  await runWithCluster('ublk-kernels', shape, { limitSeconds: 900 })
})

test.run()
