// Tests the health findings of `shoal status` and the next steps that they suggest.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { incidentsOf } from '../../../src/common/incidents.ts'
import type { Fullness } from '../../../src/common/peer-report.ts'
import type { CommandOf } from '../../../src/data/command.ts'
import { withDocument } from '../../../src/data/documents.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import {
  describeFaultTolerance,
  votersView,
} from '../../../src/services/cluster/membership/voters.ts'
import { fullnessOf } from '../../../src/services/cluster/peer-reports.ts'
import { drainTasks } from '../../../src/services/cluster/tasks/drain-tasks.ts'
import { resyncTasks } from '../../../src/services/cluster/tasks/resync-task.ts'
import { recordDrain } from '../../../src/state/documents/drains.ts'
import { applyCommand, overflowEventLog } from '../../helpers/fixtures/apply-command.ts'

import {
  addDisk,
  makeDataStatus,
  makeJoin,
  makePg,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { statusOf as of, type StatusFacts } from '../../helpers/fixtures/status-fixture.ts'

const status = suite('status')

status('without a leader, the disks of unreachable peers count as down, and have no space', () => {
  const presenceOf = (peer: number) => (peer === 1 ? 'up' : 'down')
  const lose = (state: ClusterState) => Object.assign(state, { reachable: false, leader: null })
  const { disks, capacity } = of(lose, { self: 1, presenceOf })
  assert.equal(disks, { total: 3, in: 1, down: 2 })
  assert.is(capacity.total, threePeers().disks[0]!.size_bytes)
})

status('a healthy cluster has no findings', () => {
  const found = of(() => undefined)
  assert.is(found.health, 'ok')
  assert.equal(found.reasons, [])
  assert.equal(found.volumes, { total: 1, degraded: 0, blocked: 0 })
  assert.equal(found.capacity, {
    total: 3 * 2 ** 31,
    used: 100,
    policies: [{ name: 'default', available: null, limited_by: null }],
  })
})

status('new replicas that block no volume are not an error', () => {
  const healthWith = (volumes: number) =>
    of(state => {
      state.volumes.length = volumes
      for (const pg of state.policies[0]!.pgs) Object.assign(pg, { members: [1], in_sync: [1] })
    }).health
  assert.equal([healthWith(0), healthWith(1)], ['warn', 'error'])
})

status('reports a last replica that lost writes, and suggests a volume recovery', () => {
  const found = of(state => {
    state.policies[0]!.min_in_sync = 1
    const pg = state.policies[0]!.pgs[0]!
    pg.in_sync = [2]
    pg.out = [{ disk: 2, out_at: 0, full: true }]
  })
  assert.is(found.health, 'error')
  assert.equal(found.volumes, { total: 1, degraded: 0, blocked: 1 })
  assert.equal(
    found.reasons.map(reason => reason.code),
    ['last_copy_lost_writes'],
  )
  assert.match(found.reasons[0]!.message, 'disk 2 (/srv/disk2) on p2')
  assert.match(found.reasons[0]!.next, 'shoal volume recover db')
})

status('a removed peer reports its removal, and does not suggest a recovery', () => {
  const codes = (self: number, change: (state: ClusterState) => void) =>
    of(change, { self }).reasons.map(reason => reason.code)
  const gone = (state: ClusterState) => {
    state.reachable = false
    state.peers[2]!.state = 'out'
  }
  assert.ok(codes(3, gone).includes('not_a_member'))
  assert.not(codes(3, gone).includes('no_leader'))
  const removed = (state: ClusterState) => {
    Object.assign(state, { reachable: false, removed: true })
  }
  assert.equal(
    codes(1, removed).slice(0, 1),
    ['not_a_member'],
    'its stale state still lists it as in',
  )
  const silent = of(removed, { self: 1, presenceOf: () => 'down' })
  assert.not(
    silent.reasons.some(reason => reason.code === 'io_waits'),
    'a removed peer reports no blocked I/O',
  )
  assert.is(silent.volumes.blocked, 0)
  assert.ok(codes(9, gone).includes('not_a_member'), 'its record has been deleted')
  assert.ok(codes(1, gone).includes('no_leader'))
  assert.not(codes(9, () => undefined).includes('not_a_member'), 'it is still joining')
})

status('a refused clone reports only that, and does not suggest adding its disks', () => {
  const refused = (state: ClusterState) => {
    state.duplicate = { running: '10.0.0.3:7440', refused: '10.0.0.9' }
  }
  const codes = of(refused, { self: 3 }).reasons.map(reason => reason.code)
  assert.equal(codes, ['peer_cloned'])
})

status('reports a disk that is much slower than its class, and suggests a lower weight', () => {
  const times = (...us: number[]) => ({
    disks: Object.fromEntries(us.map((write_us, at) => [at + 1, { write_us }])),
  })
  const four = (state: ClusterState) => void addDisk(state, 1)
  assert.is(of(four, times(300, 400, 350, 1_300)).health, 'ok')
  const found = of(four, times(300, 400, 350, 9_000))
  assert.is(found.health, 'warn')
  assert.is(found.reasons[0]!.code, 'disk_slower_than_class')
  assert.match(found.reasons[0]!.message, 'disk 4 (/srv/disk4) is slow: 9000 us per write, 350 us')
  assert.match(
    found.reasons[0]!.next,
    'shoal disk set 4 --weight 1; or drain it: shoal disk drain 4',
  )
  assert.is(
    of(() => undefined, times(300, 400, 9_000)).health,
    'ok',
    'three disks are too few to compare',
  )
  const onlyOfItsPeer = of(four, times(300, 400, 9_000, 350))
  assert.match(onlyOfItsPeer.reasons[0]!.next, /^keep it/)
  const degraded = (state: ClusterState) => {
    four(state)
    state.policies[0]!.pgs[0]!.in_sync = [1, 2]
  }
  assert.match(of(degraded, times(9_000, 400, 300, 350)).reasons[0]!.next, /^keep it/)
  const dead = (state: ClusterState) => {
    four(state)
    state.peers[2]!.state = 'down'
  }
  assert.not.match(JSON.stringify(of(dead, times(9_000, 400, 300, 350))), 'is slow')
})

status('warns about a disk that is in but not open, with the cause', () => {
  const codes = (more: StatusFacts, change: (state: ClusterState) => void = () => {}) =>
    of(change, more).reasons.map(reason => `${reason.code}: ${reason.message}`)
  const reported = (state: string) => ({ disks: { 2: { state } } })
  assert.equal(codes(reported('open')), [])
  assert.equal(codes(reported('unfit')), [], 'its PGs are shown as degraded')
  const opening = 'disk_not_open: disk 2 (/srv/disk2) on p2 is still opening'
  assert.match(codes(reported('opening'))[0]!, opening)
  assert.match(codes(reported('failed'))[0]!, 'is not in service: its store is failed')
  const leaderless = of(state => Object.assign(state, { reachable: false }), reported('failed'))
  const waiting = leaderless.reasons.find(one => one.code === 'disk_not_open')!
  assert.match(waiting.message, 'is still opening')
  assert.is(leaderless.reasons[waiting.cause!]?.code, 'no_leader')
  const [unlisted] = of(() => undefined, { self: 2 }).reasons
  assert.is(unlisted!.next, 'on p2: shoal disk add /srv/disk2 --existing', 'a local disk')
  const down = (state: ClusterState) => {
    state.disks[1]!.state = 'down'
  }
  assert.not.match(`${codes(reported('failed'), down)}`, 'disk_not_open', 'reported only as down')
  const hung = 'drive_hung: a drive of disk 2 (/srv/disk2) on p2 hangs, or has only just resumed'
  assert.equal(codes(reported('stalled')), [hung])
  assert.ok(codes(reported('stalled'), down).includes(hung))
})

status('reports a full disk on any peer, and distinguishes data from tables', () => {
  const reported = (full: Fullness, change = (_: ClusterState) => {}) =>
    of(change, { disks: { 2: { full } } })
  assert.is(reported('no').health, 'ok')
  const full = reported('data')
  assert.is(full.health, 'error')
  assert.match(full.reasons[0]!.message, 'disk 2 (/srv/disk2) is full: writes of new blocks')
  const pool = of(() => {}, { disks: { 1: { full: 'data' }, 2: { full: 'data' } } })
  assert.is(pool.reasons.length, 1)
  assert.match(pool.reasons[0]!.message, /^disk 1 .*; also full: disk 2$/)
  assert.is(pool.summary.event, '2 disks are full, so writes that need new space fail.')
  const tables = reported('tables').reasons
  assert.equal(
    tables.map(reason => reason.code),
    ['disk_full'],
  )
  assert.match(tables[0]!.message, 'has full metadata tables')
  const away = reported('data', state => {
    state.disks[1]!.state = 'out'
  })
  assert.not.match(JSON.stringify(away.reasons), 'disk_full', 'an out disk is not reported')
})

status('lists the scrubs of all peers as tasks, with their origin', () => {
  const scrub = (disk: number, order: number) => ({ disk, order, done: 8, total: 32, eta_s: 60 })
  const scrubs = [scrub(3, 2 ** 48 + 1), scrub(1, 0), scrub(2, 9)]
  const requested = (state: ClusterState) => {
    state.volumes.push(makeVolume(7, 'db', 1))
    const request = { id: 9, volume: 7, requested_ms: 1, newest_disk: 3 }
    state.scrubs.push({ ...request, is_complete: false, results: [] })
  }
  const { health, tasks } = of(requested, { peers: { 1: { scrubs } } })
  assert.is(health, 'ok')
  assert.equal(
    tasks.map(task => task.message),
    [
      'disk 1 on p1, background scrub',
      'disk 2 on p2, replicas of volume db',
      'disk 3 on p3, disk check',
    ],
  )
  const { id, unit, done, total, eta_seconds } = tasks[1]!
  assert.equal([id, unit, done, total, eta_seconds], ['scrub-disk-2', 'bytes', 8, 32, 60])
  const away = of(
    state => {
      state.peers[1]!.state = 'down'
    },
    { peers: { 1: { scrubs } } },
  )
  assert.equal(
    away.tasks.map(task => task.id),
    ['scrub-disk-1', 'scrub-disk-3'],
  )
  const removed = of(
    state => {
      state.disks = state.disks.filter(disk => disk.peer !== 2)
      state.peers = state.peers.filter(peer => peer.id !== 2)
    },
    { peers: { 1: { scrubs } } },
  )
  assert.equal(
    removed.tasks.map(task => task.id),
    ['scrub-disk-1', 'scrub-disk-3'],
  )
})

status('warns about nearly full disks before writes fail', () => {
  const filled = (shares: number[]) =>
    of(() => undefined, {
      // The data capacity is far below the size of the disks, as it is on small ones.
      disks: Object.fromEntries(
        shares.map((share, i) => [
          i + 1,
          { used_bytes: share * 100, free_bytes: 100 - share * 100 },
        ]),
      ),
    }).reasons
  assert.equal(filled([0.5, 0.79, 0]), [])
  const [reason, ...others] = filled([0.81, 0.95, 0.1])
  assert.is(reason?.code, 'disk_nearly_full')
  assert.match(reason!.message, /^disk 2 \(.*\) is 95 % full, and 1 more above 80 %$/)
  assert.equal(others, [])
})

status('derives fullness from the statistics of a store', () => {
  const store = (stats: Record<string, number>) =>
    fullnessOf({
      disk_id: 1,
      path: '/srv/disk1',
      state: 'open',
      scrub: null,
      checks: [],
      reason: null,
      recovery: null,
      stats,
    })
  assert.is(store({}), 'no', 'a store without statistics')
  assert.is(store({ writable_bytes: 4 << 20, tables_full: 0 }), 'no')
  // The amount that a fold frees on a disk that has been refusing writes.
  assert.is(store({ writable_bytes: 59 * 4096, tables_full: 0 }), 'data')
  assert.is(store({ writable_bytes: 0, tables_full: 0 }), 'data')
  assert.is(store({ writable_bytes: 0, tables_full: 1 }), 'tables')
})

status('a missing replica causes a warning that names the peer to start', () => {
  const found = of(state => {
    state.peers[2]!.state = 'down'
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  })
  assert.is(found.health, 'warn')
  assert.equal(
    found.reasons.map(reason => reason.code),
    ['peer_down', 'degraded', 'margin_lost'],
  )
  assert.is(found.reasons[1]!.next, 'start shoal on p3')
  assert.equal(found.volumes, { total: 1, degraded: 1, blocked: 0 })
})

status('replicas that are about to resync need no operator action', () => {
  const found = of(state => {
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  })
  assert.is(found.reasons[0]!.next, 'wait for the resync to finish')
})

status('replicas on a down peer count as unavailable even while they are in sync', () => {
  const found = of(state => {
    state.peers[2]!.state = 'down'
  })
  const degraded = found.reasons.find(reason => reason.code === 'degraded')
  assert.match(degraded!.message, 'fewer than 3 replicas available and in sync')
  assert.is(degraded!.next, 'start shoal on p3')
  assert.equal(found.volumes, { total: 1, degraded: 1, blocked: 0 })
  const { reasons, volumes } = of(state => {
    for (const peer of state.peers) peer.state = 'down'
  })
  assert.match(
    reasons.find(one => one.code === 'writes_blocked')!.message,
    'reads are also blocked in 4 placement',
  )
  assert.equal(volumes, { total: 1, degraded: 0, blocked: 1 })
})

status('handles the maximum number of PGs', () => {
  const { volumes } = of(state => {
    const [pg] = state.policies[0]!.pgs
    state.policies[0]!.pgs = Array.from({ length: 262_144 }, (_, index) => ({ ...pg!, index }))
    state.policies[0]!.pgs[262_143]!.in_sync = [1, 2]
  })
  assert.equal(volumes, { total: 1, degraded: 1, blocked: 0 })
})

status('a down disk on a running peer is named in the advice', () => {
  const { reasons } = of(state => {
    state.disks[2]!.state = 'down'
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  })
  const next = (code: string) => reasons.find(reason => reason.code === code)?.next ?? ''
  assert.match(
    next('disk_down'),
    /^on p3: shoal disk show 3 gives the cause; .*disk remove 3 --force$/,
  )
  assert.is(next('degraded'), 'check the disks that are down: 3')
})

status('does not advise starting a peer whose disks were given up', () => {
  const gone = (state: ClusterState) => {
    state.peers[2]!.state = 'down'
    state.disks[2]!.state = 'out'
    state.given_up = [3]
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  }
  const [down, degraded] = of(gone).reasons
  assert.match(down!.message, 'peer p3 is down: its replicas are being rebuilt elsewhere')
  assert.match(down!.next, 'it rejoins automatically if it returns; if only its disks are left')
  assert.is(degraded!.next, 'wait for the replicas to be rebuilt on other disks')
  const removed = of(state => {
    gone(state)
    state.peers[2]!.state = 'out'
    state.given_up = []
  })
  const nexts = removed.reasons.map(reason => reason.next)
  assert.not.match(nexts.join(), 'start shoal on p3')
})

status('advises only a removal that the cluster accepts', () => {
  const advice = (inSync: number[]) =>
    of(state => {
      state.peers[2]!.state = 'down'
      state.policies[0]!.pgs[0]!.in_sync = inSync
    }).reasons.find(reason => reason.code === 'peer_down')!.next
  assert.match(advice([1, 2, 3]), 'join a new peer, then: shoal peer replace p3 NEW')
  assert.match(advice([3]), 'shoal policy recover default')
  assert.not.match(advice([3]), 'peer remove')
})

status('a disk missing after a restore is an error, and its former peer is not reported', () => {
  const found = of(state => {
    state.peers[2]!.state = 'down'
    state.missing = [3]
  })
  assert.is(found.health, 'error')
  const codes = found.reasons.map(reason => reason.code)
  assert.ok(codes.includes('disk_missing') && !codes.includes('peer_down'))
  assert.match(found.reasons.find(one => one.code === 'disk_missing')!.next, /--existing/)
  const recovered = of(state => Object.assign(state, { unreported: [2, 3] }))
  assert.match(recovered.reasons[0]!.message, /are reported by disk 2, disk 3/)
})

status('reports a single voter among two peers, and a voter that lost its log', () => {
  const two = of(state => {
    state.peers.pop()
    state.disks.pop()
    state.voters = [1]
  })
  assert.is(two.reasons[0]!.code, 'single_voter')
  assert.match(
    two.reasons[0]!.message,
    /^p1 is the only voter: .*with a replica on it are blocked; .*witness/,
  )
  const forgot = of(state => {
    state.never_vote = [2]
    state.voters = [1]
  })
  assert.equal(
    forgot.reasons.map(reason => reason.code),
    ['voter_lost_log', 'single_voter'],
  )
  assert.is(forgot.health, 'warn')
})

status('an unreachable leader is an error that names the voters', () => {
  const found = of(state => {
    state.reachable = false
  })
  assert.is(found.health, 'error')
  assert.is(found.reasons[0]!.code, 'no_leader')
  assert.match(found.reasons[0]!.message, 'p1, p2, p3')
})

status('without a quorum, the only chosen network is named before a recovery', () => {
  const adviceWith = (fallback: string[]) => {
    const body = JSON.stringify({ replication: ['10.0.1.0/24'], fallback })
    const cutOff = (state: ClusterState) => {
      state.reachable = false
      state.documents.push({ key: 'networks/cluster', version: 1, volume: null, body })
    }
    const found = of(cutOff, { presenceOf: id => (id === 1 ? undefined : 'down') })
    return found.reasons.find(reason => reason.code === 'no_leader')!.next
  }
  assert.match(adviceWith([]), /repair the network 10\.0\.1\.0\/24.*cluster recover/)
  assert.not.match(adviceWith(['192.168.0.0/24']), '10.0.1.0')
})

status('without a leader, no voter may fail and silent voters count as down', () => {
  const state = threePeers()
  const presenceOf = (id: number) => (id === 1 ? undefined : ('suspect' as const))
  assert.equal(votersView(state, presenceOf), {
    voters: ['p1', 'p2', 'p3'],
    down: [],
    unproved: [],
    mayFail: 1,
  })
  state.reachable = false
  assert.equal(votersView(state, presenceOf).down, ['p2', 'p3'])
  assert.is(votersView(state, presenceOf).mayFail, 0)
  assert.is(
    describeFaultTolerance(state, presenceOf),
    'no majority of the voters p1, p2, p3 is reachable from this peer (no response from p2, ' +
      'p3): no changes are possible; I/O continues until a replica fails',
  )
  const cut = of(
    one => {
      one.reachable = false
    },
    { presenceOf },
  )
  assert.match(cut.reasons[0]!.next, /^start shoal on p2, p3; if/)
})

status('fewer than min_in_sync replicas block writes, which is an error', () => {
  const found = of(state => {
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1]
  })
  assert.is(found.health, 'error')
  assert.match(found.reasons[0]!.message, 'writes are blocked')
  assert.is(found.volumes.blocked, 1)
})

status('a running join is a task, and the advice is to wait', () => {
  const data = makeDataStatus([makeJoin({ done: 5, total: 10 })])
  const found = of(
    state => {
      const pg = state.policies[0]!.pgs[0]!
      pg.in_sync = [1, 2]
      pg.joining = { disk: 3, join_at: 2 }
    },
    { data },
  )
  assert.match(found.reasons[0]!.next, 'wait')
  assert.is(found.tasks[0]!.kind, 'resync')
})

status('no leader is an error; a policy without disks warns', () => {
  assert.is(
    of(state => {
      state.reachable = false
    }).reasons[0]!.code,
    'no_leader',
  )
  const empty = of(state => {
    state.policies[0]!.pgs = []
  })
  assert.equal(
    empty.reasons.map(reason => reason.code),
    ['no_placement'],
  )
})

status('a peer without gossip is suspect while the leader considers it up', () => {
  const presenceOf = (peer: number) => (peer === 2 ? ('down' as const) : ('up' as const))
  const found = of(() => undefined, { presenceOf })
  assert.is(found.peers[1]!.state, 'suspect')
  assert.is(found.health, 'warn')
  assert.is(found.reasons[0]!.code, 'peer_silent')
  const alone = of(
    state => {
      state.reachable = false
    },
    { presenceOf },
  )
  assert.is(alone.peers[1]!.state, 'down')
  const briefly = of(() => undefined, { presenceOf: () => 'suspect' })
  assert.is(briefly.peers[1]!.state, 'up')
  assert.is(briefly.health, 'ok')
})

status('a peer that the leader marked down is down regardless of gossip', () => {
  const found = of(
    state => {
      state.peers[1]!.state = 'down'
    },
    { presenceOf: () => 'up' },
  )
  assert.is(found.peers[1]!.state, 'down')
})

status('warns about replicas behind one log device', () => {
  const reasons = (...labels: string[]) =>
    of(state => {
      state.policies[0]!.failure_domain = 'disk'
      state.disks[1]!.peer = 1
      for (const [at, label] of labels.entries()) state.disks[at]!.labels = [label]
    }).reasons.filter(reason => reason.severity !== 'ok')
  assert.equal(reasons('log-on-a', 'log-on-b', 'log-on-a'), [], 'disk 3 is on another peer')
  const [shared] = reasons('log-on-a', 'log-on-a')
  assert.match(shared!.message, 'several replicas behind one log device (log-on-a on p1)')
})

status('warns about replicas that violate the failure domain', () => {
  const codes = (change: (state: ClusterState) => void) =>
    incidentsOf(of(change).reasons).map(reason => `${reason.code}: ${reason.message}`)
  const onOnePeer = (state: ClusterState) => {
    state.disks[1]!.peer = 1
  }
  assert.equal(codes(onOnePeer), [
    'copies_together: policy default: 4 of 4 placement groups have more than one replica in one peer ' +
      '(p1): a single failure would affect several',
  ])
  const ofRacks = (state: ClusterState) => {
    state.policies[0]!.failure_domain = 'rack'
  }
  assert.equal(codes(ofRacks), [], 'a peer without a rack forms its own')
  const inOneRack = (state: ClusterState) => {
    ofRacks(state)
    for (const peer of state.peers.slice(1)) peer.domains.rack = 'r1'
  }
  assert.match(codes(inOneRack)[0]!, 'more than one replica in one rack (r1)')
  const bounded = (rack: number, racked: (state: ClusterState) => void) =>
    codes(state => {
      racked(state)
      state.policies[0]!.max_per = { rack }
    })
  assert.equal(bounded(2, inOneRack), [], 'the policy allows two per rack')
  const allInOne = (state: ClusterState) => {
    for (const peer of state.peers) peer.domains.rack = 'r1'
  }
  assert.match(bounded(2, allInOne)[0]!, 'more than 2 replicas in one rack (r1)')
  const ofDisks = (state: ClusterState) => {
    onOnePeer(state)
    state.policies[0]!.failure_domain = 'disk'
  }
  assert.equal(codes(ofDisks), [
    'no_margin: the loss of peer p1 would block the writes of policy default',
  ])
  const moving = (state: ClusterState) => {
    state.disks[addDisk(state, 1) - 1]!.peer = 1
    for (const pg of state.policies[0]!.pgs) pg.members.push(4)
  }
  assert.equal(codes(moving), [], 'a member may share a domain with its replacement')
})

status(
  'a resync has its progress, and a time estimate once its size and its rate are known',
  () => {
    const state = threePeers()
    const stale = makePg(0, [1, 2, 3], [1, 2])
    state.policies[0]!.pgs = [stale, makePg(1, [1, 2, 3])]
    const progressOf = (fields: Parameters<typeof makeJoin>[0]) => {
      const joins = [makeJoin({ total: 4_000, running_ms: 2_000, ...fields })]
      return resyncTasks(state, { joins }).flatMap(task => [task.done, task.eta_seconds])
    }
    assert.equal(progressOf({}), [50, null])
    assert.equal(progressOf({ done: 1_000 }), [62, 6])
    assert.equal(progressOf({ done: 1_000, running_ms: 0 }), [62, null])
    assert.equal(progressOf({ done: 1_000, lists_more: true }), [50, null])
    stale.out[0]!.full = true
    assert.equal(progressOf({}), [], 'a full copy is part of the rebuild')
  },
)

status('a disk whose peer has stopped is not shown as catching up', () => {
  const countOf = (change: (state: ClusterState) => unknown) => {
    const state = threePeers()
    const joining = { disk: 3, source: 1, join_at: 1 } as never
    state.policies[0]!.pgs = [{ ...makePg(0, [1, 2, 3], [1, 2]), joining }]
    change(state)
    return resyncTasks(state, { joins: [] }).length
  }
  assert.is(
    countOf(() => undefined),
    1,
  )
  assert.is(
    countOf(state => Object.assign(state.peers[2]!, { state: 'down' })),
    0,
  )
  assert.is(
    countOf(state => Object.assign(state, { reachable: false })),
    0,
  )
})

status('a drain counts the replicas that have left', () => {
  const before = threePeers()
  const [record] = recordDrain(
    before,
    { kind: 'disk', id: 3 },
    true,
  ) as CommandOf<'write_documents'>[]
  const state = withDocument(before, record!.writes[0]!)
  const { pgs } = state.policies[0]!
  state.disks[2]!.state = 'draining'
  pgs[0] = makePg(0, [1, 2])
  const [task] = drainTasks(state, {
    isIdle: false,
    isDisputed: false,
    stranded: 0,
    lacksSpace: false,
    isPaused: false,
  })
  assert.equal([task!.done, task!.total], [1, pgs.length])
})

status('reports a flapping peer and the end of its backoff', () => {
  const found = of(state => {
    state.time_ms = Date.UTC(2026, 0, 2) - 5_000
    const failure = { id: 2, began_ms: state.time_ms, last_ms: state.time_ms }
    state.faults.peer_evictions = [failure, failure, failure]
  })
  assert.is(found.reasons[0]!.code, 'flapping')
  assert.match(found.reasons[0]!.message, 'peer p2 failed 3 times')
  assert.match(found.reasons[0]!.message, '2026-01-02T00:00:00.000Z')
})

status('reports a cut-off peer after its event has left the event log', () => {
  const found = of(state => {
    const volume = 9
    state.volumes.push(makeVolume(volume, 'blocked'))
    const attach = { via: 'ublk', read_only: false, queues: 1, takeover: null } as const
    applyCommand(state, { type: 'attach', volume, peer: 1, ...attach })
    applyCommand(state, { type: 'set_cut_off', peer: 1, disk: 2, is_cut_off: true })
    overflowEventLog(state)
  })
  const reason = found.reasons.find(one => one.code === 'peer_cut_off')
  assert.match(reason?.message ?? '', 'p1 cannot reach p2')
})

status('names a log entry that was rejected after an internal error, for a day', () => {
  const reasonAfter = (ms: number) =>
    of(state => {
      const failure = { index: 7, proposal: '11'.repeat(16), command: 'Attach', reason: 'a bug' }
      applyCommand(state, { type: 'record_failed_command', failure })
      state.time_ms += ms
    }).reasons.find(one => one.code === 'command_failed')
  assert.match(reasonAfter(0)?.message ?? '', /^log entry 7 \(Attach\) was rejected .*: a bug$/)
  assert.is(reasonAfter(25 * 3_600_000), undefined)
})

status('a feature whose check throws is reported, and hides no other finding', () => {
  const broken = () => {
    throw new Error('a bug')
  }
  const { reasons } = of(state => Object.assign(state.peers[2]!, { state: 'down' }), {
    self: 1,
    sources: { backups: broken },
  })
  assert.ok(reasons.some(one => one.code === 'peer_down'))
  assert.match(
    reasons.find(one => one.code === 'loop_failed')!.message,
    'check the health of the backups',
  )
})

status('a rack in the configuration that the cluster does not use is reported', () => {
  const inRack = (state: ClusterState) => (state.peers[0]!.domains.rack = 'r1')
  const noticeFor = (rack: string) =>
    of(inRack, { self: 1, domains: { rack, zone: '' } }).reasons.find(
      one => one.code === 'domain_ignored',
    )
  assert.equal([noticeFor('r1'), noticeFor('')], [undefined, undefined])
  assert.match(noticeFor('r2')!.message, 'names rack r2, but its data is placed for rack r1')
  assert.match(noticeFor('r2')!.next!, 'shoal peer set p1 --domain rack=r2')
})

status.run()
