// Tests the choice of stale replicas from which a volume is recovered.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { Command, CommandOf } from '../../../src/data/command.ts'
import { withDocument } from '../../../src/data/documents.ts'
import { absentDisks, type Observations } from '../../../src/data/presence.ts'
import type { SnapshotRecord } from '../../../src/data/state.ts'
import { recoverPolicy } from '../../../src/services/volume/policy-recovery.ts'
import { planRecovery } from '../../../src/services/volume/recovery.ts'
import { volumeView } from '../../../src/services/volume/volume-view.ts'
import { precedesAcceptedLoss } from '../../../src/state/documents/accepted-loss.ts'
import { changesThrough } from '../../helpers/fixtures/apply-command.ts'
import {
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'

const recovery = suite('volume recovery')
const extent = 1024 * 4096

function setUp(inSync: number[], out: { disk: number; out_at: number; full: boolean }[]) {
  const state = threePeers()
  const volume = { ...makeVolume(1, 'db'), size_bytes: 64 * extent + 4096 }
  state.volumes.push(volume, makeVolume(2, 'other'))
  const pg = state.policies[0]!.pgs[0]!
  pg.in_sync = inSync
  pg.out = out
  return { state, volume }
}

const nothingSeen: Observations = { isPeerUnreachable: () => false, storeState: () => 'open' }

const out = [
  { disk: 1, out_at: 4, full: false },
  { disk: 2, out_at: 7, full: false },
]

recovery('promotes the newest stale member when every in-sync replica is lost', () => {
  const { state, volume } = setUp([3], out)
  state.peers[2]!.state = 'down'
  const plan = planRecovery(state, volume, absentDisks(state, nothingSeen))
  assert.equal(plan.promotions, [{ pg: { policy: 1, index: 0 }, disk: 2, expected: 1 }])
  assert.equal(plan.others, ['other'])
  const total = plan.ranges.reduce((sum, range) => sum + range.length, 0)
  assert.is(total, plan.old_bytes)
  assert.ok(total > 4 * extent && total < 40 * extent, `${total}`)
  const ends = plan.ranges.map(range => range.offset + range.length)
  assert.ok(ends.every((end, at) => end < (plan.ranges[at + 1]?.offset ?? Infinity)))
  assert.ok(ends.at(-1)! <= volume.size_bytes)
})

recovery('promotes an unverified replica only if the other in-sync replicas are absent', () => {
  const { state, volume } = setUp([1, 2, 3], [])
  const seen: Observations = { ...nothingSeen, isUnverified: disk => disk === 3 }
  const planned = (gone: number[], by = seen) => planRecovery(state, volume, new Set(gone), by)
  assert.equal(planned([1, 2]).promotions[0], { pg: { policy: 1, index: 0 }, disk: 3, expected: 1 })
  assert.equal(planned([1, 2]).newer, [1, 2])
  assert.equal(planned([1]).promotions, [])
  assert.equal(planned([1, 2], { ...seen, isUnverified: () => false }).promotions, [])
})

recovery('waits for a stale replica whose store is being opened, unless it is down', () => {
  const { state, volume } = setUp([3], out)
  const seen = { ...nothingSeen, storeState: (disk: number) => (disk === 2 ? 'opening' : 'open') }
  assert.throws(
    () => planRecovery(state, volume, new Set([3]), seen),
    /disk 2 is still being opened/,
  )
  assert.is(planRecovery(state, volume, new Set([2, 3]), seen).promotions[0]!.disk, 1)
})

recovery('a clone shares the state and the risk of the policy of its deleted parent', () => {
  const { state, volume } = setUp([3], out)
  state.peers[2]!.state = 'down'
  state.volumes[1]!.state = 'retained'
  state.policies.push({ ...makePolicy(2, 'pair'), pgs: [makePg(0, [1, 2])] })
  const parent = { volume: 2, snapshot: 1, is_flattening: false }
  const clone = { ...makeVolume(3, 'clone', 2), parent }
  state.volumes.push(clone)
  assert.equal(planRecovery(state, volume, new Set([3])).others, ['clone'])
  assert.is(volumeView(state, clone, null, () => 'up').state, 'blocked')
  assert.is.not(volumeView(state, { ...clone, parent: null }, null, () => 'up').state, 'blocked')
})

recovery("a clone that its parent's policy blocks is recovered there", () => {
  const { state, volume } = setUp([3], out)
  state.policies.push({ ...makePolicy(2, 'pair'), pgs: [makePg(0, [1, 2])] })
  const parent = { volume: volume.id, snapshot: 1, is_flattening: false }
  const clone = { ...makeVolume(3, 'clone', 2), size_bytes: volume.size_bytes, parent }
  state.volumes.push(clone)
  const { promotions, old_bytes } = planRecovery(state, volume, new Set([3]))
  const plan = planRecovery(state, clone, new Set([3]))
  assert.equal(
    [plan.promotions, plan.old_bytes, plan.others],
    [promotions, old_bytes, ['db', 'other']],
  )
  volume.state = 'retained'
  assert.equal(planRecovery(state, clone, new Set([3])).promotions, promotions)
})

recovery('lists the absent disks that have newer replicas', () => {
  const { state, volume } = setUp([3], out)
  for (const at of [1, 2]) state.peers[at]!.state = 'down'
  const plan = planRecovery(state, volume, absentDisks(state, nothingSeen))
  assert.equal([plan.promotions[0]!.disk, plan.newer], [1, [2, 3]])
})

recovery('promotes nothing while an in-sync replica is available', () => {
  const { state, volume } = setUp([3], out)
  const plan = planRecovery(state, volume, absentDisks(state, nothingSeen))
  assert.equal([plan.promotions, plan.ranges, plan.others], [[], [], []])
})

recovery('an in-sync replica that lost writes counts as lost although its disk is up', () => {
  const { state, volume } = setUp([3], [...out, { disk: 3, out_at: 0, full: true }])
  const plan = planRecovery(state, volume, absentDisks(state, nothingSeen))
  assert.equal(plan.promotions, [{ pg: { policy: 1, index: 0 }, disk: 2, expected: 1 }])
})

recovery('promotes the rolled-back last replica if no stale one is serving', () => {
  const rolledBack = { disk: 3, out_at: 0, full: true }
  const planned = (others: typeof out, closed: number[] = []) => {
    const { state, volume } = setUp([3], [...others, rolledBack])
    const storeState = (id: number) => (closed.includes(id) ? 'failed' : 'open')
    const seen: Observations = { ...nothingSeen, storeState }
    const plan = planRecovery(state, volume, absentDisks(state, seen), seen)
    return plan.promotions.map(one => one.disk)
  }
  assert.equal(planned([]), [3], 'the only replica')
  assert.equal(planned([{ ...out[1]!, full: true }]), [3])
  assert.equal(planned(out), [2])
  assert.equal(planned(out, [2]), [1])
  assert.equal(planned(out, [1, 2]), [3], 'it is the only one that is serving')
  assert.equal(planned(out, [1, 2, 3]), [2])
})

recovery('also promotes unused PGs, but not those that only other volumes use', () => {
  const { state, volume } = setUp([3], [])
  state.volumes.length = 0
  const small = { ...volume, size_bytes: 4096 }
  state.volumes.push(small)
  for (const pg of state.policies[0]!.pgs) {
    pg.in_sync = [3]
    pg.out = [{ disk: 3, out_at: 0, full: true }]
  }
  const planned = () => planRecovery(state, small, new Set())
  assert.is(planned().promotions.length, state.policies[0]!.pgs.length)
  assert.equal([planned().old_bytes, planned().hopeless], [4096, 0])
  state.volumes.push({ ...makeVolume(2, 'other'), size_bytes: 640 * extent })
  assert.is(planned().promotions.length, 1)
})

recovery('never promotes a replica that is unusable or lost', () => {
  const { state, volume } = setUp([3], [{ ...out[1]!, full: true }, out[0]!])
  state.peers[2]!.state = 'down'
  state.disks[0]!.state = 'down'
  const plan = planRecovery(state, volume, absentDisks(state, nothingSeen))
  assert.is(plan.hopeless, 1)
  assert.equal(plan.promotions, [])
})

for (const leavingState of ['draining', 'out'] as const) {
  recovery(`a peer or disk that is ${leavingState} still serves and is not lost`, () => {
    for (const what of ['peer', 'disk'] as const) {
      const { state, volume } = setUp([3], out)
      if (what === 'peer') state.peers[2]!.state = leavingState
      else state.disks[2]!.state = leavingState
      const plan = planRecovery(state, volume, absentDisks(state, nothingSeen))
      assert.equal([plan.promotions, plan.hopeless], [[], 0], what)
    }
  })

  recovery(`a peer or disk that is ${leavingState} is lost once it stops responding`, () => {
    const { state } = setUp([3], out)
    state.peers[2]!.state = leavingState
    const silent: Observations = { ...nothingSeen, isPeerUnreachable: peer => peer === 3 }
    assert.equal([...absentDisks(state, silent)], [3])
    state.peers[2]!.state = 'in'
    state.disks[2]!.state = leavingState
    const broken: Observations = {
      ...nothingSeen,
      storeState: disk => (disk === 3 ? 'failed' : 'open'),
    }
    assert.equal([...absentDisks(state, broken)], [3])
  })
}

recovery('a disk that was given up counts as lost while it is still down', () => {
  const { state } = setUp([3], out)
  state.disks[2]!.state = 'out'
  state.given_up = [3]
  assert.is(absentDisks(state, nothingSeen).size, 0, 'its peer has returned')
  state.disks_down = [{ disk: 3, since_ms: 1 }]
  assert.equal([...absentDisks(state, nothingSeen)], [3])
})

recovery('a peer that the leader considers up is not lost, regardless of gossip', () => {
  const { state } = setUp([3], out)
  assert.is(
    absentDisks(state, { isPeerUnreachable: () => true, storeState: () => 'failed' }).size,
    0,
  )
})

recovery('a recovery first records that the existing snapshots may lose data', async () => {
  const { state, volume } = setUp([3], out)
  state.peers[2]!.state = 'down'
  volume.tree.snapshots.push({ id: 7 } as SnapshotRecord)
  state.policies.push(makePolicy(2, 'unaffected'))
  const parent = { volume: volume.id, snapshot: 7, is_flattening: false }
  const clone = { ...makeVolume(3, 'clone'), policy: 2, parent }
  const unaffected = { ...makeVolume(4, 'unaffected'), policy: 2 }
  clone.tree.snapshots.push({ id: 8 } as SnapshotRecord)
  unaffected.tree.snapshots.push({ id: 6 } as SnapshotRecord)
  state.volumes.push(clone, unaffected)
  const proposed: Command[] = []
  const cluster = {
    state: async () => state,
    catchUp: async () => undefined,
    ...changesThrough(
      async () => state,
      command => {
        proposed.push(command)
        return { type: 'pgs', results: [] }
      },
    ),
  } as unknown as ClusterPort
  const { plan } = await recoverPolicy(cluster, nothingSeen, 'default', null)
  assert.equal(proposed, [])
  await recoverPolicy(cluster, nothingSeen, 'default', plan)
  const [record, promotion] = proposed as [CommandOf<'write_documents'>, Command]
  assert.is(promotion.type, 'pg_promote')
  const after = record.writes.reduce(withDocument, state)
  assert.ok(precedesAcceptedLoss(after, volume.id, 7))
  assert.ok(precedesAcceptedLoss(after, clone.id, 8))
  assert.not(precedesAcceptedLoss(after, volume.id, 9))
  assert.not(precedesAcceptedLoss(after, unaffected.id, 6))
})

recovery('a resync that starts meanwhile neither voids a plan nor interrupts it', async () => {
  const { state } = setUp([3], out)
  state.peers[2]!.state = 'down'
  const pg = state.policies[0]!.pgs[0]!
  /** Returns the number of refused PGs if `change` precedes the first promotion. */
  const recoverDuring = async (change: () => void) => {
    const changes = [change]
    const cluster = {
      state: async () => structuredClone(state),
      catchUp: async () => undefined,
      change: async () => undefined,
      compareAndSet: async (promotion: CommandOf<'pg_promote'>) => {
        changes.pop()?.()
        const result = promotion.expected === pg.epoch ? 'changed' : 'refused'
        return { type: 'pgs', results: [{ pg: promotion.pg, result }] }
      },
    } as unknown as ClusterPort
    const { plan } = await recoverPolicy(cluster, nothingSeen, 'default', null)
    pg.epoch++
    return (await recoverPolicy(cluster, nothingSeen, 'default', plan)).refused
  }
  assert.is(await recoverDuring(() => pg.epoch++), 0)
  const returnOfDisk = () => Object.assign(pg, { epoch: 9, in_sync: [1, 3], out: out.slice(1) })
  assert.is(await recoverDuring(returnOfDisk), 1)
})

recovery.run()
