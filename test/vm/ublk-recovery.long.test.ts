// Tests the recovery of ublk devices against a real kernel: its time limit, and the way out if the
// kernel does not release a device. The header of each script describes its scenario.
import { suite } from 'uvu'
import { runWithCluster } from './cluster.ts'
import { requireGuest } from './guest.ts'

requireGuest()
const test = suite('ublk recovery')
const shape = { peers: 1, disks: 1, volumeSize: '32MiB' }
const paced = { isPaced: true, cpus: 1, limitSeconds: 1_200 }

test('a recovery takes at most 5 s with a full queue, and survives kills at any moment', async () => {
  const moreVolumes = ['slow --size 16MiB --iops-max 10']
  await runWithCluster('ublk-recovery', { ...shape, moreVolumes }, paced)
})

test('a stuck device is reported and abandoned, and its volume is attached again', async () => {
  await runWithCluster('ublk-stuck', { ...shape, moreVolumes: ['other --size 16MiB'] }, { cpus: 1 })
})

test.run()
