// Tests how a peer finds the disks that share a drive, and how that drive is reported.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { unknownHealth } from '../../../src/common/disk-health.ts'
import { storesFor } from '../../../src/disk/default-stores.ts'
import { devicesOf, planDriveLabels, planLogLabels } from '../../../src/disk/drives.ts'
import { partitionScript } from '../../../src/disk/partitioning.ts'
import { smartFindings } from '../../../src/services/cluster/disks/smart-findings.ts'
import { applyCommand } from '../../helpers/fixtures/apply-command.ts'
import { addDisk, addPeer, emptyState } from '../../helpers/fixtures/cluster-fixture.ts'

function onePeer(disks: number) {
  const state = emptyState()
  addPeer(state, 'p1')
  for (let n = 0; n < disks; n++) addDisk(state, 1)
  /** Each stack names the layers of one disk from the top down, or is empty if the disk is not open. */
  const label = (...stacks: string[]) => {
    const layersOf = (stack: string) =>
      stack.split(' ').map(name => {
        const id = name.endsWith('.img') ? `file ${name}` : `/dev/${name}`
        return { id, path: id, start: 0, end: 1, isShared: false, holeBytes: 0 }
      })
    const open = stacks.flatMap((one, at) =>
      one ? [[at + 1, devicesOf(layersOf(one))] as const] : [],
    )
    for (const command of planDriveLabels(state.disks, new Map(open))) applyCommand(state, command)
    assert.equal(planDriveLabels(state.disks, new Map(open)), [])
    return state.disks.map(disk => disk.labels.join().replace('drive-of-disk-', '')).join(' ')
  }
  return { state, label }
}

test('partitions, namespaces and logical volumes of one drive get one label', () => {
  assert.is(onePeer(3).label('sda1 sda', 'sdb', 'sda2 sda'), '1 2 1')
  assert.is(onePeer(3).label('nvme0n1', 'nvme0n2p1 nvme0n2', 'nvme1n1'), '1 1 3')
  assert.is(onePeer(3).label('dm-0 sda', 'dm-1 sdb', 'dm-2 sda sdb'), '1 1 1')
  assert.is(onePeer(3).label('loop0 a.img sda', 'loop1 b.img sda', 'loop2 a.img sda'), '1 2 1')
})

test('a label survives new kernel names and a closed disk, and follows a move to another drive', () => {
  const { label } = onePeer(3)
  assert.is(label('sda1 sda', 'sda2 sda', 'sdb'), '1 1 3')
  assert.is(label('', 'sdb2 sdb', 'sda'), '1 1 3')
  assert.is(label('sdc', 'sdb2 sdb', 'sda'), '1 2 3')
})

test('a disk on the drive that holds the logs of others gets their log label', () => {
  const { state } = onePeer(3)
  state.disks[0]!.labels = ['log-on-a']
  const beneath = new Map([
    [1, 'log-on-hdd'],
    [2, 'log-on-a'],
    [3, 'log-on-b'],
  ])
  for (const command of planLogLabels(state.disks, beneath)) applyCommand(state, command)
  assert.equal(
    state.disks.map(disk => disk.labels),
    [['log-on-a'], ['log-on-a'], []],
  )
  assert.equal(planLogLabels(state.disks, beneath), [])
})

test('a failing drive is reported once, with the command for all its disks', () => {
  const { state, label } = onePeer(2)
  label('sda1 sda', 'sda2 sda')
  const failing = { ...unknownHealth, verdict: 'failing' } as const
  const disks = new Map([1, 2].map(id => [id, failing]))
  const [finding, ...others] = smartFindings(state, { disks, nowMs: 0 })
  assert.match(finding!.message, 'the drive of disks 1, 2')
  assert.equal([finding!.next, others], ['add a replacement, then: shoal disk drain 1 --drive', []])
})

test('a drive is not divided into stores that are too small', () => {
  assert.throws(() => partitionScript(32 * 2 ** 20, 4), /too small/)
})

test('the fast drives of a large server share half of its cores by default', () => {
  const stores = (gib: number, cores: number, fastDrives: number) =>
    storesFor(gib * 2 ** 30, { cores, fastDrives })
  assert.equal([stores(4000, 7, 1), stores(4000, 8, 2), stores(4000, 32, 5)], [1, 2, 3])
  assert.equal([stores(4000, 128, 2), stores(4000, 32, 24), stores(4000, 8, 0)], [4, 1, 4])
  assert.equal([stores(1, 64, 1), stores(127, 64, 1), stores(128, 64, 1)], [1, 1, 2])
})

test.run()
