import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { noObservations } from '../../../src/data/presence.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { capacityView } from '../../../src/services/cluster/capacity/capacity-view.ts'
import type { DiskSpaces } from '../../../src/services/cluster/capacity/disk-space.ts'
import { ReplicaSizes } from '../../../src/services/cluster/capacity/replica-sizes.ts'
import { makePolicy, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'
import { capacityBytes, filledTo, placedCluster } from '../../helpers/fixtures/space-fixture.ts'
import { statusOf } from '../../helpers/fixtures/status-fixture.ts'

const capacity = suite('capacity')

function policyOf(state: ClusterState, spaces: DiskSpaces) {
  return capacityView(state, spaces, noObservations).policies[0]!
}

const oneSmallDisk: DiskSpaces = new Map([
  [1, { used: 100, free: 400 }],
  [2, { used: 100, free: 400 }],
  [3, { used: 100, free: 25 }],
])

capacity('the smallest disk limits a policy that has a replica on every disk', () => {
  const { available, limited_by } = policyOf(placedCluster(3, 3), oneSmallDisk)
  assert.is(available, 25)
  assert.equal(limited_by, { disk: 3, peer: 'p3', fill: 0.8 })
})

capacity('a disk that receives half of the writes lasts for twice its free space', () => {
  const { available, limited_by } = policyOf(placedCluster(4, 2), filledTo(0, 0.5, 0, 0))
  assert.equal([available, limited_by?.disk], [capacityBytes, 2])
})

capacity('a dead disk neither counts nor limits, although gossip retains its report', () => {
  const state = placedCluster(3, 3)
  state.peers[2]!.state = 'down'
  const { raw, policies, disks } = capacityView(state, oneSmallDisk, noObservations)
  assert.equal(raw, { total: 2 * 2 ** 31, used: 200 })
  assert.is(policies[0]!.available, 400)
  assert.equal([disks[2]!.state, disks[2]!.used], ['down', null])
})

capacity('the available space is unknown without a report, and zero without disks', () => {
  const state = placedCluster(3, 3)
  assert.is(policyOf(state, filledTo(0, 0)).available, null)
  for (const peer of state.peers) peer.state = 'down'
  assert.is(policyOf(state, filledTo(0, 0, 0)).available, 0)
})

capacity('an erasure-coded policy stores one part of each write on each member', () => {
  const state = placedCluster(6, 6)
  state.policies[0]!.redundancy = { erasure: { data: 4, parity: 2 } }
  const found = policyOf(state, filledTo(...Array(6).fill(0.25)))
  assert.equal([found.redundancy, found.overhead], ['4+2', 1.5])
  assert.is(found.available, 3 * capacityBytes)
})

capacity('usage is attributed only to the policies that serve volumes', () => {
  const state = placedCluster(3, 3)
  state.policies.push({ ...makePolicy(2, 'unused'), pg_count: 64, pgs: state.policies[0]!.pgs })
  state.volumes = [makeVolume(1, 'db')]
  const sizes = new ReplicaSizes(state, filledTo(0.5, 0.5, 0.5))
  assert.equal([sizes.totalOf(state.policies[0]!), sizes.of(2)], [capacityBytes / 2, 0])
})

capacity('predicts whether the loss of a peer could be repaired', () => {
  const outcome = (peers: number, copies: number, fill: number, reports = peers) =>
    policyOf(placedCluster(peers, copies), filledTo(...Array(reports).fill(fill))).peer_loss.outcome
  // Each of three survivors takes a third of the lost peer's data, so the limit is 67.5 %.
  assert.is(outcome(4, 3, 0.67), 'repairable')
  assert.is(outcome(4, 3, 0.68), 'no_space')
  assert.is(outcome(4, 3, 0.1, 3), 'unknown')
  assert.is(outcome(3, 3, 0.85), 'no_spare_domain')
  assert.is(outcome(3, 1, 0.85), 'no_redundancy')
})

capacity('status warns if space, but not if a failure domain, is lacking for a repair', () => {
  const codes = (copies: number) =>
    statusOf(state => Object.assign(state, placedCluster(3, copies), { voters: [1, 2, 3] }), {
      spaces: filledTo(0.7, 0.7, 0.7),
    }).reasons.map(reason => reason.code)
  assert.equal(codes(2), ['no_rebuild_headroom'])
  assert.equal(codes(3), [])
})

capacity.run()
