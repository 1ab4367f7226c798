// Tests how the reconciler handles peers and disks that stay down.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { AbsenceTracker, planAbsences } from '../../../src/daemon/reconcile/absences.ts'
import { planCancels } from '../../../src/daemon/reconcile/joins.ts'
import { planPeerStates } from '../../../src/daemon/reconcile/liveness.ts'
import { withDocument } from '../../../src/data/documents.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { absenceTimes } from '../../helpers/fixtures/absence-times.ts'
import {
  addDisk,
  addPeer,
  makePg,
  makePolicy,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'

const absences = suite('absences')
const minute = 60_000

/** Returns a cluster of four peers, so that a lost replica can be rebuilt. */
function four(change: (state: ClusterState) => void = () => undefined): ClusterState {
  const state = threePeers()
  addDisk(state, addPeer(state, 'p4'))
  change(state)
  return state
}

function goneSince(state: ClusterState, peer: number, sinceMs: number): void {
  state.peers[peer - 1]!.state = 'down'
  state.peers_down.push({ peer, since_ms: sinceMs })
}

absences("a peer's disks are given up after rebuild_after_ms", () => {
  const state = four(one => goneSince(one, 3, one.time_ms))
  const after = (ms: number) => planAbsences(state, absenceTimes(state, state.time_ms + ms))
  assert.equal(after(10 * minute - 1), [])
  assert.equal(after(10 * minute), [{ type: 'give_up_disks', disks: [3] }])
  state.settings.rebuild_after_ms = minute
  assert.equal(after(minute), [{ type: 'give_up_disks', disks: [3] }])
  state.peers[2]!.maintenance_until_ms = state.time_ms + 20 * minute
  assert.equal(after(15 * minute), [], 'the peer is in maintenance')
  assert.equal(after(21 * minute).length, 1, 'the maintenance window has ended')
})

absences('a single down disk is given up in the same way', () => {
  const state = four(one => {
    one.disks[2]!.state = 'down'
    one.disks_down.push({ disk: 3, since_ms: one.time_ms })
  })
  const late = state.time_ms + 11 * minute
  assert.equal(planAbsences(state, absenceTimes(state, late)), [
    { type: 'give_up_disks', disks: [3] },
  ])
})

absences('a disk that is missing after a restore is never given up automatically', () => {
  const state = four(one => {
    goneSince(one, 3, 0)
    one.missing = [3]
  })
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms)), [])
})

absences('a peer that has just gone down is not a rebuild target', () => {
  const state = four(one => {
    goneSince(one, 3, one.time_ms)
    goneSince(one, 4, one.time_ms + 10 * minute)
  })
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms + 11 * minute)), [])
})

absences('nothing is given up if no other disk could hold the data', () => {
  const state = threePeers()
  goneSince(state, 3, 0)
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms)), [])
})

absences('a dead disk that was rejoining a complete PG is given up', () => {
  const state = four(one => {
    one.disks[2]!.state = 'down'
    one.disks_down.push({ disk: 3, since_ms: 0 })
    const [pg] = one.policies[0]!.pgs
    one.policies[0]!.pgs = [{ ...pg!, members: [1, 2, 4, 3], in_sync: [1, 2, 4] }]
  })
  const found = planAbsences(state, absenceTimes(state, state.time_ms))
  assert.equal(found, [{ type: 'give_up_disks', disks: [3] }])
})

absences('only disks that the policy may use are rebuild targets', () => {
  const found = (change: (state: ClusterState) => void) => {
    const state = four(one => goneSince(one, 3, 0))
    change(state)
    return planAbsences(state, absenceTimes(state, state.time_ms)).length > 0
  }
  const racks = (state: ClusterState) => {
    state.policies[0]!.failure_domain = 'rack'
    for (const { id, domains } of state.peers) domains.rack = id <= 2 ? 'a' : 'b'
  }
  assert.is(found(racks), false)
  const twoPerRack = (state: ClusterState) => {
    racks(state)
    state.policies[0]!.max_per = { rack: 2 }
  }
  assert.is(found(twoPerRack), true)
  const labelled = (state: ClusterState) => {
    state.policies[0]!.labels = ['fast']
    for (const disk of state.disks.slice(0, 3)) disk.labels = ['fast']
  }
  assert.is(found(labelled), false)
})

absences('two lost disks are given up if one replica can be rebuilt', () => {
  const state = four(one => {
    goneSince(one, 2, 0)
    goneSince(one, 3, 0)
  })
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms)), [
    { type: 'give_up_disks', disks: [2, 3] },
  ])
})

absences('a policy without rebuild targets does not block the rebuild of another', () => {
  const state = four(one => {
    goneSince(one, 3, 0)
    one.policies.push({ ...makePolicy(2, 'wide', 4), pgs: [makePg(0, [1, 2, 3, 4])] })
  })
  const found = () => planAbsences(state, absenceTimes(state, state.time_ms))
  assert.equal(found(), [{ type: 'give_up_disks', disks: [3] }])
  state.policies.shift()
  assert.equal(found(), [], 'the remaining policy would not benefit')
})

absences('a down disk is not given up while its peer is in maintenance', () => {
  const state = four(one => {
    one.disks[2]!.state = 'down'
    one.disks_down.push({ disk: 3, since_ms: 0 })
    one.peers[2]!.maintenance_until_ms = one.time_ms + minute
  })
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms)), [])
  assert.is(planAbsences(state, absenceTimes(state, state.time_ms + minute)).length, 1)
})

absences('a disk that was given up is taken back when it returns', () => {
  const state = four(one => {
    one.disks[2]!.state = 'out'
    one.given_up = [3]
  })
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms)), [
    { type: 'take_back_disks', disks: [3] },
  ])
  goneSince(state, 3, 0)
  assert.equal(planAbsences(state, absenceTimes(state, state.time_ms)), [])
})

absences('a live session does not mark a cleanly stopped peer as up', () => {
  const state = four(one => goneSince(one, 3, 0))
  const sessions = [{ peer: 3, isLive: true }]
  assert.is(planPeerStates(state, sessions).length, 2)
  state.left = [3]
  assert.equal(planPeerStates(state, sessions), [])
})

absences('the join of an absent disk is cancelled', () => {
  const state = four(one => {
    one.policies[0]!.pgs[1]!.joining = { disk: 3, join_at: 7 }
  })
  assert.equal(planCancels(state, new Set([1, 2, 3]), new Set()), [])
  const pg = { policy: 1, index: 1 }
  assert.equal(planCancels(state, new Set([1, 2]), new Set()), [
    { type: 'pg_cancel_join', pg, disk: 3, expected: 1 },
  ])
})

/**
 * Runs one pass per minute with this wall clock, and returns the minute at which a disk is given
 * up.
 */
function minutesUntilGivenUp(
  state: ClusterState,
  wallMs: (minutes: number) => number,
): number | undefined {
  const tracker = new AbsenceTracker()
  for (let minutes = 0; minutes < 60; minutes++) {
    const times = tracker.update(state, minutes * minute, wallMs(minutes))
    if (planAbsences(state, times).length > 0) return minutes
  }
  return undefined
}

for (const what of ['peer', 'disk'] as const) {
  const gone = (sinceMs: number) =>
    four(one => {
      if (what === 'peer') goneSince(one, 3, sinceMs)
      else {
        one.disks[2]!.state = 'down'
        one.disks_down.push({ disk: 3, since_ms: sinceMs })
      }
    })
  const realMs = threePeers().time_ms
  const wall = (minutes: number) => realMs + minutes * minute

  absences(`a ${what} is given up on time regardless of wall clocks`, () => {
    assert.is(minutesUntilGivenUp(gone(realMs), wall), 10)
    const hours = 60 * minute
    assert.is(
      minutesUntilGivenUp(gone(realMs + 8 * hours), wall),
      10,
      'the previous leader was 8 hours ahead',
    )
    assert.is(
      minutesUntilGivenUp(gone(realMs - 8 * hours), wall),
      10,
      'this leader is ahead, or new',
    )
    const forward = (minutes: number) => wall(minutes) + (minutes < 3 ? 0 : 8 * hours)
    assert.is(minutesUntilGivenUp(gone(realMs), forward), 10, 'the clock jumps ahead')
    const back = (minutes: number) => wall(minutes) - (minutes < 3 ? 0 : 8 * hours)
    assert.is(minutesUntilGivenUp(gone(realMs), back), 10, 'the clock jumps back')
  })
}

absences('the duration restarts with each absence and each leadership', () => {
  const tracker = new AbsenceTracker()
  const state = four(one => goneSince(one, 3, 1))
  const away = (at: number) => tracker.update(state, at * minute, 0).ofPeer(3) / minute
  assert.equal([away(0), away(9)], [0, 9])
  state.peers_down = []
  assert.is(away(10), 0)
  state.peers_down = [{ peer: 3, since_ms: 2 }]
  assert.equal([away(11), away(12)], [0, 1])
  state.peers_down = [{ peer: 3, since_ms: 3 }]
  assert.is(away(13), 0, 'the peer returned between two passes')
  assert.is(away(15), 2)
  state.reachable = false
  assert.is(away(16), 2)
  state.reachable = true
  assert.equal([away(20), away(24)], [2, 6], 'only the time without a leader does not count')
})

absences(
  'a leader whose control process restarts every three minutes still gives a disk up',
  () => {
    let state = four(one => goneSince(one, 3, 1))
    let tracker = new AbsenceTracker()
    const pass = (at: number) => {
      if (at % 3 === 0) tracker = new AbsenceTracker()
      const times = tracker.update(state, at * minute, 0)
      for (const command of tracker.record(state))
        if (command.type === 'write_documents') state = command.writes.reduce(withDocument, state)
      return planAbsences(state, times).length > 0
    }
    assert.is(Array.from({ length: 20 }, (_, at) => pass(at)).indexOf(true), 14)
    state = { ...state, peers_down: [] }
    pass(20)
    assert.equal(state.documents, [])
  },
)

absences.run()
