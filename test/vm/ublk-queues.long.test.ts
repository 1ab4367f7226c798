// Tests the queues and the limits of ublk devices against a real kernel (scripts/ublk-queues.sh).
import { suite } from 'uvu'
import { runWithCluster } from './cluster.ts'
import { requireGuest } from './guest.ts'

requireGuest()
const test = suite('ublk queues')

test('one ring serves several devices and queues, within the limits that they announce', async () => {
  const moreVolumes = ['other --size 16MiB', 'large-blocks --size 16MiB --block-size 4096']
  await runWithCluster('ublk-queues', { peers: 1, disks: 1, volumeSize: '16MiB', moreVolumes })
})

test.run()
