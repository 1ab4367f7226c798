// Tests volumes of real data processes as block devices of a real kernel. Each test runs one guest
// script, whose header describes the scenario.
import { suite } from 'uvu'
import { sized } from '../helpers/size.ts'
import { type GuestShape, runWithCluster } from './cluster.ts'
import { preparePackages, requireGuest } from './guest.ts'

requireGuest()
const sizes = { limitSeconds: 1_800, memoryMib: 3072 }
const kills = sized(5, 20)
const test = suite('devices of volumes')

async function guest(script: string, shape: GuestShape): Promise<void> {
  await runWithCluster(script, shape, sizes, { SHOAL_VM_KILLS: String(kills) })
}

test('a ublk device supports file systems, discard and read-only, and survives kills and stops', () =>
  guest('shoal-ublk', { peers: 1, disks: 3 }))

test('open devices refuse detach; zeroing, partitions and a kill during attach work', () =>
  guest('shoal-edges', { peers: 1, disks: 1, volumeSize: '96MiB' }))

test(`PostgreSQL under pgbench survives ${kills} kills of the data process`, () => {
  preparePackages('postgresql')
  return guest('shoal-pg', { peers: 1, disks: 3 })
})

test('a forced detach ends running I/O; a takeover fences a dead or paused peer', () =>
  guest('shoal-gone', { peers: 2, disks: 1, volumeSize: '64MiB' }))

test('a device survives a failed recovery, and a volume can return after a takeover', () =>
  guest('shoal-again', { peers: 2, disks: 1, volumeSize: '64MiB' }))

test(`a device replicated over three peers survives ${kills} kills of its data process`, () =>
  guest('shoal-three', { peers: 3, disks: 1, volumeSize: '64MiB' }))

test.run()
