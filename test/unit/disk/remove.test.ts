// Tests the removal of disks through the disk service.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { Disks } from '../../../src/disk/disks.ts'
import { maxReplicasWithout } from '../../../src/services/cluster/placement-input.ts'
import { changesThrough } from '../../helpers/fixtures/apply-command.ts'
import { addDisk, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { settled } from '../../helpers/fixtures/reconcile-fixture.ts'

const removal = suite('removal of disks')

const unverified = new Set<number>()
const isUnverified = (disk: number) => unverified.has(disk)
removal.before.each(() => unverified.clear())

/** Returns the disk service of peer `self`, with the stores of the given disks failed. */
function disksOf(state: ClusterState, self: number, ...failed: number[]): Disks {
  const local = state.disks
    .filter(disk => disk.peer === self && failed.includes(disk.id))
    .map(({ id }) => ({ disk_id: id, path: `/dev/failed${id}`, state: 'failed', stats: {} }))
  const data = { request: async (method: string) => (method === 'disk.list' ? local : null) }
  const cluster = {
    state: async () => state,
    ...changesThrough(
      async () => state,
      () => undefined,
    ),
    invalidate: () => undefined,
    data,
  }
  const storeState = (id: number) => (failed.includes(id) ? 'failed' : 'open')
  return new Disks(cluster as unknown as ClusterPort, {
    grantDir: '/nonexistent',
    releasedFile: '',
    smart: () => ({ disks: new Map(), nowMs: 0 }),
    whyHealthUnknown: () => null,
    used: () => [],
    writes: () => [],
    seen: async () => ({ self, isPeerUnreachable: () => false, storeState, isUnverified }),
    maxReplicasWithout,
    selfId: () => self,
    listFault: async () => null,
    listedAt: async () => undefined,
    failTask: () => undefined,
  })
}

removal('one of two stores that wait for each other can be removed', async () => {
  const state = settled()
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  const disks = disksOf(state, 1, 1, 2)
  assert.is((await disks.remove(1, { force: true, allow_degraded: true })).state, 'out')
})

removal('an absent disk stays while the only other replica is unverified', async () => {
  const state = settled()
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  state.peers[1]!.state = 'down'
  const remove = () => disksOf(state, 1).remove(2, { force: true, allow_degraded: true })
  unverified.add(1)
  assert.match((await remove().catch(thrown => thrown)).next, 'on p1, unless restored')
  unverified.clear()
  assert.is((await remove()).state, 'out')
})

removal('a peer that is still marked down can replace its own disk', async () => {
  const state = threePeers()
  state.peers[2]!.state = 'down'
  addDisk(state, 3)
  const removed = (self: number) =>
    disksOf(state, self, 3).remove(3, { force: true, allow_degraded: false })
  assert.is((await removed(3)).state, 'out')
  assert.match(String(await removed(1).catch(String)), 'too few replicas')
})

removal('a new drive rebuilds a disk that was given up, but not a removed one', async () => {
  const state = settled()
  state.disks[0]!.state = 'out'
  const drive = { path: '/dev/failed1', size: null, class: null, wipe: false }
  const disks = disksOf(state, 1, 1)
  assert.match(String(await disks.additions.add(drive).catch(String)), 'is being removed')
  state.given_up.push(1)
  assert.is((await disks.additions.add(drive)).id, 1)
  const refusal = await disks.additions.add({ ...drive, encrypt: true }).catch(thrown => thrown)
  assert.match(refusal.next, 'to rebuild it on a blank drive')
})

removal.run()
