// Tests which commands the reconciler proposes for a given cluster state.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { decide as decideFrom } from '../../../src/daemon/reconcile/decide.ts'
import { planJoins } from '../../../src/daemon/reconcile/joins.ts'
import { LivenessTracker } from '../../../src/daemon/reconcile/liveness.ts'
import { unusedDisks } from '../../../src/daemon/reconcile/removals.ts'
import { stepsOf } from '../../../src/daemon/reconcile/tables.ts'
import type { Command } from '../../../src/data/command.ts'
import type { SessionState } from '../../../src/data/protocol.ts'
import { SessionFilter } from '../../../src/data/sessions.ts'
import { absenceTimes } from '../../helpers/fixtures/absence-times.ts'
import { addDisk, addPeer, makePg, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import {
  allLive,
  applyTables,
  decide,
  finishJoins,
  limits,
  settled,
} from '../../helpers/fixtures/reconcile-fixture.ts'

const reconcile = suite('reconcile')
reconcile('a policy without a table gets one, and then there is nothing to do', () => {
  const state = settled()
  assert.is(state.policies[0]!.pgs.length, 4)
  for (const pg of state.policies[0]!.pgs) assert.is(new Set(pg.members).size, 3)
  assert.equal(decide({ state, sessions: allLive }, limits), [])
})

reconcile('a paused rebuild continues only in PGs that cannot lose another member', () => {
  const state = settled(one => {
    for (const pg of one.policies[0]!.pgs) pg.in_sync = pg.index === 0 ? [1] : [1, 2]
  })
  const joined = () =>
    decide({ state, sessions: allLive }, limits).flatMap(command =>
      command.type === 'pg_join' ? command.items.map(item => item.pg.index) : [],
    )
  assert.ok(joined().length > 1)
  state.tasks.is_rebuild_paused = true
  assert.equal(joined(), [0])
})

reconcile('a follower proposes nothing', () => {
  const state = settled(one => {
    one.is_leader = false
    one.policies[0]!.pgs[0]!.in_sync = [1]
  })
  assert.equal(decide({ state, sessions: allLive }, limits), [])
})

reconcile(
  'a peer whose session lapsed is marked down, and nothing else happens in that pass',
  () => {
    const state = settled()
    const sessions = allLive.map(one => ({ ...one, isLive: one.peer !== 3 }))
    const commands = decide({ state, sessions }, limits)
    assert.equal(
      commands.map(command => command.type),
      ['update_peer', 'record_event'],
    )
    state.peers[2]!.state = 'down'
    assert.equal(decide({ state, sessions }, limits), [])
    const back = decide({ state, sessions: allLive }, limits)[0]
    assert.is(back?.type === 'update_peer' && back.state, 'in')
  },
)

reconcile(
  'nothing moves in a recovered cluster until its disks have reported their replicas',
  () => {
    const state = settled(one => {
      const [pg] = one.policies[0]!.pgs
      pg!.in_sync = pg!.members.slice(0, 2)
      one.unreported = [3]
    })
    assert.equal(decide({ state, sessions: allLive }, limits), [])
    const away = allLive.map(one => ({ ...one, isLive: one.peer !== 3 }))
    assert.is(decide({ state, sessions: away }, limits)[0]?.type, 'update_peer')
    state.unreported = null
    assert.is(decide({ state, sessions: allLive }, limits)[0]?.type, 'pg_join')
  },
)

reconcile('an out peer is not marked up again', () => {
  const state = settled(one => {
    one.peers[2]!.state = 'out'
  })
  const commands = decide({ state, sessions: allLive }, limits)
  assert.not(commands.some(command => command.type === 'update_peer'))
})

reconcile('out-of-sync members join, the most degraded PG first, within the limit', () => {
  const state = settled(one => {
    const [a, b, c] = one.policies[0]!.pgs
    a!.in_sync = a!.members.slice(0, 2)
    b!.in_sync = b!.members.slice(0, 1)
    c!.in_sync = c!.members.slice(0, 2)
  })
  const commands = decide({ state, sessions: allLive }, limits)
  assert.is(commands.length, 1)
  const join = commands[0]!
  assert.ok(join.type === 'pg_join')
  assert.equal(
    join.items.map(item => item.pg.index),
    [1, 0],
  )
  const pg = state.policies[0]!.pgs[1]!
  assert.is(join.items[0]!.disk, pg.members[1])
  assert.is(join.items[0]!.expected, pg.epoch)
})

reconcile('running joins count against the limit, and a PG has one joiner at a time', () => {
  const state = settled(one => {
    for (const pg of one.policies[0]!.pgs) pg.in_sync = pg.members.slice(0, 1)
    const pg = one.policies[0]!.pgs[0]!
    pg.joining = { disk: pg.members[1]!, join_at: 2 }
  })
  const commands = decide({ state, sessions: allLive }, limits)
  assert.ok(commands[0]?.type === 'pg_join')
  assert.is(commands[0].items.length, 1)
  assert.is(commands[0].items[0]!.pg.index, 1)
})

reconcile('a member does not join while its peer is down or no source is available', () => {
  const state = settled(one => {
    for (const pg of one.policies[0]!.pgs) pg.in_sync = [1, 2]
    one.peers[2]!.state = 'down'
  })
  const sessions = allLive.map(one => ({ ...one, isLive: one.peer !== 3 }))
  assert.equal(decide({ state, sessions }, limits), [])
  state.peers[2]!.state = 'in'
  state.peers[0]!.state = 'down'
  state.peers[1]!.state = 'down'
  const onlyThird = [1, 2, 3].map(peer => ({ peer, isLive: peer === 3 }))
  assert.equal(decide({ state, sessions: onlyThird }, limits), [])
})

reconcile('an out disk is emptied step by step and then removed', () => {
  const state = settled(one => {
    addDisk(one, addPeer(one, 'p4'))
    one.disks[2]!.state = 'out'
  })
  const sessions = [1, 2, 3, 4].map(peer => ({ peer, isLive: true }))
  const seen = new Set<string>()
  for (let round = 0; round < 100; round++) {
    const commands = decide({ state, sessions }, limits)
    if (commands.length === 0) break
    for (const command of commands) {
      seen.add(command.type)
      applyTables(state, [command])
      if (command.type === 'pg_join') finishJoins(state, command)
      if (command.type === 'remove_disk')
        state.disks = state.disks.filter(disk => disk.id !== command.disk)
    }
    for (const pg of state.policies[0]!.pgs)
      assert.ok(pg.in_sync.length >= 3, 'redundancy was reduced')
  }
  assert.equal([...seen].sort(), ['pg_join', 'set_pg_table'])
  // The disk's own peer releases it. The leader does so only if that peer is down.
  assert.equal(
    unusedDisks(state).map(disk => disk.id),
    [3],
  )
  const without = sessions.map(one => ({ ...one, isLive: one.peer !== 3 }))
  state.peers[2]!.state = 'down'
  assert.equal(decide({ state, sessions: without }, limits), [{ type: 'remove_disk', disk: 3 }])
  for (const pg of state.policies[0]!.pgs) assert.equal([...pg.members].sort(), [1, 2, 4])
})

reconcile('an out disk without a replacement is dropped, and the other members stay', () => {
  const state = settled(one => {
    one.disks[2]!.state = 'out'
  })
  applyTables(state, decide({ state, sessions: allLive }, limits))
  for (const pg of state.policies[0]!.pgs) assert.equal([...pg.members].sort(), [1, 2])
  assert.equal(
    unusedDisks(state).map(disk => disk.id),
    [3],
  )
})

reconcile('an out peer is removed, but not while it is a voter', () => {
  const state = settled(one => {
    addPeer(one, 'p4')
    one.peers[3]!.state = 'out'
  })
  assert.equal(decide({ state, sessions: allLive }, limits), [{ type: 'remove_peer', peer: 4 }])
  state.voters = [1, 4]
  assert.equal(decide({ state, sessions: allLive }, limits), [])
})

reconcile('a peer counts as down only after consecutive passes without a session', () => {
  const sessions = new LivenessTracker()
  const seen = (state: 'live' | 'gone' | 'lapsed') =>
    sessions.update([{ peer: 2, state, left_ms: 0 }])[0]?.isLive
  const passes = ['lapsed', 'live', 'lapsed', 'lapsed', 'lapsed', 'live'] as const
  assert.equal(passes.map(seen), [undefined, true, undefined, false, false, true])
  assert.is(seen('gone'), false, 'a peer that is confirmed gone is down at once')
  assert.ok(seen('live'))
})

/** Returns a function that passes one report through a filter. Its reply takes `delayMs`. */
function filteredReports() {
  const filter = new SessionFilter()
  return (askedMs: number, state: SessionState, left_ms: number, delayMs = 0) =>
    filter.apply([{ peer: 2, state, left_ms }], askedMs, askedMs + delayMs)[0]!.state
}

reconcile('neither late replies nor the grant of its last renewal revive a dead peer', () => {
  const seen = filteredReports()
  assert.is(seen(0, 'gone', 2_000), 'gone')
  assert.is(seen(100, 'gone', 1_900, 300), 'gone')
  assert.is(seen(500, 'gone', 3_000), 'gone')
  assert.is(seen(600, 'gone', 2_900, 700), 'gone')
})

reconcile('a peer that was live between two failed probes stays live', () => {
  const seen = filteredReports()
  const states = [seen(0, 'gone', 1_000), seen(500, 'live', 2_000), seen(600, 'gone', 1_900)]
  assert.equal(states, ['gone', 'live', 'live'])
})

reconcile('a peer that renews its lease is live, although the probes of its disk fail', () => {
  const seen = filteredReports()
  assert.equal([seen(0, 'gone', 1_800), seen(900, 'gone', 1_900)], ['gone', 'gone'])
  assert.equal([seen(1_600, 'gone', 1_900), seen(1_610, 'gone', 1_890)], ['live', 'live'])
  assert.is(seen(4_000, 'lapsed', 0), 'lapsed')
  assert.is(seen(5_000, 'gone', 1_900), 'live', 'it has returned, and its store is still opening')
  assert.is(seen(60_000, 'gone', 1_900), 'gone', 'a later failure counts at once')
})

reconcile('a peer that the data process has marked down is not up again at the next pass', () => {
  const state = settled(one => {
    one.peers[1]!.state = 'down'
  })
  const sessions = new LivenessTracker().update([{ peer: 2, state: 'lapsed', left_ms: 0 }])
  assert.equal(decide({ state, sessions }, limits), [])
})

reconcile('a down peer stays down while a new leader has had no contact with it', () => {
  const state = settled(one => {
    one.peers[1]!.state = 'down'
  })
  const views = (state: SessionState) =>
    new LivenessTracker().update([
      { peer: 1, state: 'live', left_ms: 0 },
      { peer: 2, state, left_ms: 0 },
    ])
  assert.equal(decide({ state, sessions: views('unconfirmed') }, limits), [])
  const [command] = decide({ state, sessions: views('live') }, limits)
  assert.is(command?.type, 'update_peer')
})

reconcile('no more PGs move at once than the limit allows', () => {
  const state = settled(one => {
    addDisk(one, addPeer(one, 'p4'))
    one.disks[2]!.state = 'draining'
  })
  const sessions = [1, 2, 3, 4].map(peer => ({ peer, isLive: true }))
  state.movement.total = 1
  const [command, join] = decide({ state, sessions }, limits)
  assert.ok(command?.type === 'set_pg_table')
  assert.is(command.changes.length, 1)
  // The same pass starts the join, under the epoch that the new row will have.
  assert.ok(join?.type === 'pg_join')
  assert.is(join.items[0]!.expected, 2)
  assert.is(join.items[0]!.disk, 4)
  applyTables(state, [command])
  finishJoins(state, join, true)
  const next = decide({ state, sessions }, limits)
  assert.not(next.some(one => one.type === 'set_pg_table'))
})

reconcile('a pause blocks new moves, but running moves finish and degraded PGs are rebuilt', () => {
  const state = settled(one => {
    addDisk(one, addPeer(one, 'p4'))
    one.disks[2]!.state = 'draining'
  })
  const sessions = [1, 2, 3, 4].map(peer => ({ peer, isLive: true }))
  state.movement.paused = true
  assert.equal(decide({ state, sessions }, limits), [])
  state.movement.paused = false
  state.movement.total = 1
  const [begun, join] = decide({ state, sessions }, limits)
  assert.ok(begun?.type === 'set_pg_table' && join?.type === 'pg_join')
  applyTables(state, [begun])
  state.movement.paused = true
  assert.equal(
    decide({ state, sessions }, limits).map(one => one.type),
    ['pg_join'],
  )
  finishJoins(state, join)
  const [end] = decide({ state, sessions }, limits)
  assert.ok(end?.type === 'set_pg_table')
  assert.equal(end.changes[0]!.leaving, [])
  applyTables(state, [end])
  assert.equal(decide({ state, sessions }, limits), [])
  const short = state.policies[0]!.pgs.find(pg => pg.members.includes(3))!
  short.in_sync = short.in_sync.filter(disk => disk !== 3)
  const [help] = decide({ state, sessions }, limits)
  assert.ok(help?.type === 'set_pg_table')
  assert.equal(
    help.changes.map(row => row.index),
    [short.index],
  )
})

reconcile('a draining disk keeps data that no other disk can take', () => {
  const state = settled(one => {
    one.disks[2]!.state = 'draining'
  })
  for (let pass = 0; pass < 4; pass++)
    applyTables(state, decide({ state, sessions: allLive }, limits))
  for (const pg of state.policies[0]!.pgs) assert.equal([...pg.in_sync].sort(), [1, 2, 3])
  assert.equal(decide({ state, sessions: allLive }, limits), [])
})

reconcile('a down peer neither blocks other moves nor receives any', () => {
  const state = settled(one => {
    for (const name of ['p4', 'p5']) addDisk(one, addPeer(one, name))
    one.peers[3]!.state = 'down'
    one.disks[2]!.state = 'draining'
    Object.assign(one.movement, { paused: false, per_disk: 9, per_peer: 9, total: 4 })
    for (const pg of one.policies[0]!.pgs) pg.in_sync = pg.in_sync.filter(disk => disk !== 1)
    one.peers[0]!.state = 'down'
  })
  const sessions = [1, 2, 3, 4, 5].map(peer => ({ peer, isLive: peer !== 4 && peer !== 1 }))
  const [command] = decide({ state, sessions }, limits)
  assert.ok(command?.type === 'set_pg_table')
  assert.ok(command.changes.length > 0)
  for (const row of command.changes) {
    const before = state.policies[0]!.pgs.find(pg => pg.index === row.index)!.members
    const come = row.members.filter(disk => !before.includes(disk))
    assert.equal(
      come.filter(disk => disk !== 5),
      [],
    )
  }
})

reconcile('joins are still proposed when placement planning has failed', () => {
  const state = settled(one => {
    const pg = one.policies[0]!.pgs[0]!
    pg.in_sync = pg.members.slice(0, 2)
  })
  const commands = decideFrom(
    {
      state,
      sessions: allLive,
      batch: null,
      nowMs: 0,
      absences: absenceTimes(state, 0),
      usedBytes: null,
      storeStates: new Map(),
      suspended: new Set<number>(),
    },
    limits,
  )
  assert.equal(
    commands.map(one => one.type),
    ['pg_join'],
  )
})

reconcile('no member joins a PG that already has the maximum number of write targets', () => {
  const state = settled(one => {
    for (let n = 4; n <= 9; n++) addDisk(one, addPeer(one, `p${n}`))
    const pg = one.policies[0]!.pgs[0]!
    pg.members = [1, 2, 3, 4, 5, 6, 7, 8, 9]
    pg.in_sync = [1, 2, 3, 4, 5, 6, 7, 8]
  })
  const sessions = state.peers.map(({ id }) => ({ peer: id, isLive: true }))
  const input = {
    state,
    sessions,
    batch: null,
    nowMs: 0,
    absences: absenceTimes(state, 0),
    usedBytes: null,
    storeStates: new Map(),
    suspended: new Set<number>(),
  }
  assert.equal(decideFrom(input, limits), [])
})

reconcile('the initial total allows one copy per disk, and a chosen one is kept', () => {
  const state = threePeers()
  while (state.disks.length < 100) addDisk(state, 1)
  assert.is(stepsOf(state).total, 100)
  state.movement.total = 70
  assert.is(stepsOf(state).total, 70)
})

reconcile('joins are limited per disk and per peer', () => {
  const state = settled(one => {
    for (const pg of one.policies[0]!.pgs) pg.in_sync = pg.in_sync.filter(disk => disk !== 3)
  })
  const items = () => {
    const [join] = decide({ state, sessions: allLive }, { ...limits, joinsMax: 9 })
    assert.ok(join?.type === 'pg_join')
    return join.items.length
  }
  Object.assign(state.movement, { paused: false, per_disk: 3, per_peer: 9, total: 9 })
  assert.is(items(), 3)
  Object.assign(state.movement, { paused: false, per_disk: 3, per_peer: 2, total: 9 })
  assert.is(items(), 2)
  Object.assign(state.movement, { paused: true, per_disk: 0, per_peer: 0, total: 0 })
  assert.is(items(), 1)
})

reconcile('eight resyncs count as one rebuild', () => {
  const joining = (out: { out_at: number; full: boolean }, epoch = 9) => {
    const state = settled(one => {
      const policy = one.policies[0]!
      const lacking = { ...policy.pgs[0]!, epoch, in_sync: [1, 2], out: [{ disk: 3, ...out }] }
      policy.pgs = Array.from({ length: 32 }, (_, index) => ({ ...lacking, index }))
      policy.pgs[0]!.joining = { disk: 3, join_at: 9 }
      one.movement.per_disk = 2
    })
    const delayed = {
      withoutRoom: new Set<number>(),
      flapping: new Set<number>(),
      suspended: new Set<number>(),
    }
    const [join] = planJoins(state, new Set([1, 2, 3]), delayed, { ...limits, joinsMax: 9 })
    assert.ok(join?.type === 'pg_join')
    return join.items.length + 1
  }
  assert.is(joining({ out_at: 5, full: false }), 16)
  assert.is(joining({ out_at: 5, full: true }), 2, 'its data is unusable')
  assert.is(joining({ out_at: 0, full: false }), 2, 'it was never in sync')
  assert.is(joining({ out_at: 5, full: false }, 9 + 2 ** 16), 2, 'the cluster was recovered since')
})

reconcile('a flapping peer is delayed, except for PGs that cannot do without it', () => {
  const state = settled(one => {
    for (const pg of one.policies[0]!.pgs) pg.in_sync = [1, 2]
    one.policies[0]!.pgs[3]!.in_sync = [1]
    for (const agoMs of [20_000, 10_000, 0]) {
      const atMs = one.time_ms - agoMs
      one.faults.peer_evictions.push({ id: 3, began_ms: atMs, last_ms: atMs })
    }
  })
  state.policies[0]!.pgs[3]!.members = [1, 3, 2]
  const joins = (nowMs: number) =>
    joinsOf(decide({ state, sessions: allLive, nowMs }, { ...limits, joinsMax: 9 }))
  assert.equal(joins(state.time_ms), [[3, 3]], 'a PG with one replica does not wait')
  assert.is(joins(state.time_ms + 5_000).length, 4)
})

reconcile('a disk without space is retried with backoff, while other members may join', () => {
  const state = settled(one => {
    for (const pg of one.policies[0]!.pgs) pg.in_sync = [1, 2]
  })
  const joins = (nowMs: number) => joinsOf(decide({ state, sessions: allLive, nowMs }, limits))
  const waits: number[] = []
  let nowMs = state.time_ms
  for (let failure = 1; failure <= 8; failure++) {
    assert.equal(joins(nowMs)[0], [0, 3])
    state.faults.failed_joins.push({ id: 3, began_ms: nowMs, last_ms: nowMs })
    const failedMs = nowMs
    while (joins(nowMs).length === 0) nowMs += 1_000
    waits.push((nowMs - failedMs) / 1_000)
  }
  assert.equal(waits.slice(0, 6), [5, 10, 20, 40, 80, 120])
  assert.ok(waits.every((wait, at) => at < 4 || wait >= 80))
  // A degraded PG skips the disk without space, even for a flapping member.
  state.policies[0]!.pgs = [makePg(0, [3, 1, 2], [1])]
  const delayed = {
    withoutRoom: new Set([3]),
    flapping: new Set([2]),
    suspended: new Set<number>(),
  }
  assert.equal(joinsOf(planJoins(state, new Set([1, 2, 3]), delayed, limits)), [[0, 2]])
})

reconcile('an excluded peer joins only PGs that cannot be written without it', () => {
  const state = threePeers()
  state.policies[0]!.pgs = [makePg(0, [1, 2, 3], [1, 2]), makePg(1, [1, 3, 2], [1])]
  state.faults.exclusions = [{ peer: 3, cause: 'partition', others: [1] }]
  const none = new Set<number>()
  const delayed = { withoutRoom: none, flapping: none, suspended: none }
  assert.equal(joinsOf(planJoins(state, new Set([1, 3]), delayed, limits)), [[1, 3]])
  assert.equal(joinsOf(planJoins(state, new Set([1, 2, 3]), delayed, limits)), [[1, 2]])
})

reconcile('the join of an excluded peer is cancelled once another member can join', () => {
  const state = threePeers()
  const pg = { ...makePg(0, [1, 3, 2], [1]), joining: { disk: 3, join_at: 2 } }
  state.policies[0]!.pgs = [pg]
  state.faults.exclusions = [{ peer: 3, cause: 'partition', others: [1, 2] }]
  const none = new Set<number>()
  const delayed = { withoutRoom: none, flapping: none, suspended: none }
  const plan = (present: number[]) =>
    planJoins(state, new Set(present), delayed, limits).map(command => command.type)
  assert.equal([plan([1, 3]), plan([1, 2, 3])], [[], ['pg_cancel_join']])
})

reconcile('a PG that cannot be written resyncs a member beside its source first', () => {
  const state = threePeers()
  for (const peer of state.peers) peer.domains.zone = peer.id === 3 ? 'west' : 'east'
  const pg = makePg(0, [1, 3, 2], [1])
  state.policies[0]!.pgs = [pg]
  const none = new Set<number>()
  const delayed = { withoutRoom: none, flapping: none, suspended: none }
  const plan = () => planJoins(state, new Set([1, 2, 3]), delayed, limits)
  assert.equal(joinsOf(plan()), [[0, 2]])
  pg.joining = { disk: 3, join_at: 2 }
  assert.is(plan()[0]?.type, 'pg_cancel_join')
  pg.out.find(one => one.disk === 2)!.full = true
  assert.equal(plan(), [], 'a rebuild displaces no joiner')
})

reconcile('neither a backoff nor a pause delays the replacement of an excluded replica', () => {
  const state = threePeers()
  state.policies[0]!.pgs = [makePg(0, [1, 2, 3], [1, 3])]
  state.faults.exclusions = [{ peer: 3, cause: 'partition', others: [1, 2] }]
  state.tasks.is_rebuild_paused = true
  const none = new Set<number>()
  const delayed = { withoutRoom: none, flapping: new Set([2]), suspended: none }
  assert.equal(joinsOf(planJoins(state, new Set([1, 2, 3]), delayed, limits)), [[0, 2]])
})

reconcile('no member joins from a last replica that lost writes', () => {
  const state = threePeers()
  const lostWrites = { disk: 1, out_at: 0, full: true }
  state.policies[0]!.pgs = [
    { ...makePg(0, [1, 2, 3], [1]), out: [lostWrites] },
    makePg(1, [1, 2, 3], [1]),
  ]
  const delayed = {
    withoutRoom: new Set<number>(),
    flapping: new Set<number>(),
    suspended: new Set<number>(),
  }
  assert.equal(joinsOf(planJoins(state, new Set([1, 2, 3]), delayed, limits)), [[1, 2]])
})

/** Returns the PG index and the disk ID of each join. */
function joinsOf(commands: Command[]): number[][] {
  return commands.flatMap(command =>
    command.type === 'pg_join' ? command.items.map(item => [item.pg.index, item.disk]) : [],
  )
}

reconcile.run()
