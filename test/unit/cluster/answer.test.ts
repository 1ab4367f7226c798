// Tests the answer with which the status begins, and that its promises rest on what the peers can do.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatStatus } from '../../../src/cli/format/status.ts'
import { incidentsOf } from '../../../src/common/incidents.ts'
import type { MachineFinding } from '../../../src/common/machine-finding.ts'
import { noObservations } from '../../../src/data/presence.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import {
  okToMaintain,
  okToRestart,
  okToStop,
} from '../../../src/services/cluster/membership/stop-check.ts'
import { votersView } from '../../../src/services/cluster/membership/voters.ts'
import { planMinInSync } from '../../../src/services/cluster/policies/min-in-sync.ts'
import { messageOf } from '../../../src/services/monitoring/alerts/message.ts'
import { findingOf } from '../../../src/ublk/stuck-devices.ts'
import {
  addDisk,
  addPeer,
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { addShare } from '../../helpers/fixtures/share-fixture.ts'
import { type StatusFacts, statusOf } from '../../helpers/fixtures/status-fixture.ts'

const test = suite('the answer of the status')

type Change = (state: ClusterState) => unknown

const unchanged: Change = () => undefined
const lines = (change: Change, facts?: StatusFacts) =>
  formatStatus(statusOf(change, facts)).split('\n')
const failedDisk: MachineFinding = {
  health: 'error',
  code: 'system_disk_failed',
  message: 'the system disk is full',
  next: 'free space',
}
const p3Failed = { ...noObservations, hasFailedSystemDisk: (peer: number) => peer === 3 }

const p3Dead: Change = state => {
  state.volumes.push(makeVolume(2, 'web'))
  state.peers[2]!.state = 'down'
  state.peers_down = [{ peer: 3, since_ms: state.time_ms }]
  state.time_ms += 250_000
}

test('one dead peer of three takes five lines, in the terminal and at the start of an alert', () => {
  assert.equal(lines(p3Dead), [
    'WARNING  All 2 volumes are working, on 2 of 3 replicas.',
    'Peer p3 has been down for 4 minutes.',
    'No data is lost, but one more failure could stop writes.',
    'Next: start shoal on p3; if it is permanently lost: shoal peer replace --help',
    'Details: shoal status --details',
  ])
  const alert = { code: 'peer_down', severity: 'warn', count: 1, message: '', next: '' } as const
  const notification = { id: '1', time_ms: 0, changes: [{ kind: 'appeared' as const, alert }] }
  const { text } = messageOf(notification, { cluster: 'c', peer: 'p1' }, statusOf(p3Dead).summary)
  assert.match(
    text,
    /^\[shoal c\] WARNING: All 2 volumes are working, .* \(peer_down\)\n\nNo data is lost/,
  )
})

test('a volume whose only peer is down is not said to work, and the next step moves it', () => {
  const attached =
    (...peersOfVolumes: number[][]): Change =>
    state => {
      p3Dead(state)
      for (const [at, peers] of peersOfVolumes.entries())
        state.volumes[at]!.attachments = peers.map(peer => ({ peer, generation: 1 }) as never)
    }
  const [headline, , , next] = lines(attached([3], [1]))
  assert.is(
    headline,
    'ERROR  1 of 2 volumes is attached on a peer that is down; the other is working, on 2 of 3 replicas.',
  )
  assert.match(next!, /^Next: start shoal on p3; .*; meanwhile, attach db on another peer$/)
  assert.is(
    lines(attached([3], [3]))[0],
    'ERROR  All 2 volumes are attached on a peer that is down.',
  )
  assert.equal(lines(attached([3, 1])), lines(p3Dead), 'a shared volume continues on p1')
})

test('a stuck device contradicts "working" until it is abandoned, although all replicas are in sync', () => {
  const stuck = (volume: string | null) => {
    const device = { path: '/dev/ublkb0', volume } as Parameters<typeof findingOf>[0]
    return lines(unchanged, { peers: { 2: { findings: [findingOf(device, [])] } } })
  }
  const [headline, event, , next] = stuck('db')
  assert.is(headline, 'ERROR  Some I/O is blocked or fails.')
  assert.match(event!, /^On p2, all I.O to db is blocked/)
  assert.match(next!, /^Next: on p2, run: shoal detach db --force/)
  assert.is(stuck(null)[0], 'WARNING  The only volume is working.')
})

test('the answer does not call data safe that is lost, unavailable or unknown', () => {
  const dataOf = (change: Change, facts?: StatusFacts) => statusOf(change, facts).summary.data
  const onlyOnP3: Change = state => {
    p3Dead(state)
    state.policies[0]!.pgs[0]!.in_sync = [3]
  }
  assert.is(dataOf(onlyOnP3), 'Some data exists only on disks that are unavailable.')
  const rolledBack: Change = ({ policies }) =>
    Object.assign(policies[0]!.pgs[0]!, { in_sync: [2], out: [{ disk: 2, out_at: 0, full: true }] })
  assert.is(dataOf(rolledBack), 'Some data is lost.')
  const removed: Change = state => Object.assign(state, { reachable: false, removed: true })
  assert.match(lines(removed, { self: 1 })[0]!, 'This peer cannot tell')
})

test('a voter or a standby whose system disk has failed counts nowhere', () => {
  const { reasons, survival } = statusOf(unchanged, { peers: { 3: { findings: [failedDisk] } } })
  const critical = survival!.find(one => one.fault === 'peer')!.critical.map(one => one.name)
  assert.equal(critical, ['p1', 'p2'])
  const incidents = incidentsOf(reasons).map(one => [one.code, one.consequences.map(it => it.code)])
  assert.equal(incidents, [['system_disk_failed', ['margin_lost']]])
  const state = threePeers()
  const canStop = state.peers.map(peer => okToStop(state, peer, p3Failed).ok)
  assert.equal(canStop, [false, false, true])
  assert.is(votersView(state, undefined, p3Failed).mayFail, 0)
  state.volumes.push(makeVolume(1, 'db'))
  addShare(state, [1, 3])
  assert.ok(okToMaintain(state, state.peers[0]!, noObservations, 0).ok)
  assert.match(
    okToMaintain(state, state.peers[0]!, p3Failed, 0).reasons.join(),
    'no other peer could serve share',
  )
})

test('a peer whose system disk has failed may stop for its repair, but would not restart', () => {
  const state = threePeers()
  assert.ok(okToMaintain(state, state.peers[2]!, p3Failed, 0).ok)
  assert.match(okToRestart(state, state.peers[2]!, p3Failed).reasons.join(), 'not start again')
})

test('a peer that has lost its lease to a hung system disk is not blamed on the network', () => {
  const [, event, , next] = lines(p3Dead, { self: 3, peers: { 3: { findings: [failedDisk] } } })
  assert.equal([event, next], ['On p3, the system disk is full.', 'Next: on p3, free space'])
})

const pair: Change = state => {
  const breaker = {
    type: 'storage',
    id: 'a',
    place: { type: 'directory', path: '/nas' },
    sealed: '',
  }
  const tie_break = { breaker, generation: { number: 7, is_open: true, holder: null } }
  Object.assign(state, { voters: [1, 2], tie_break })
}

test('a full tie-breaker is the first step when the other server is dead', () => {
  const alone: Change = state => [pair(state), Object.assign(state, { reachable: false })]
  const presenceOf = (id: number) => (id === 2 ? 'down' : 'up')
  const claim = { generation: 7, error: 'it is full' }
  const { event, next } = statusOf(alone, { self: 1, presenceOf, claim }).summary
  assert.match(event!, 'cannot use the tie-breaker: it is full')
  assert.match(next!, /^free space in the tie-breaker .*; or start shoal on p2$/)
})

test('each side of a split says how much it has written, and when', () => {
  const split: Change = state => [pair(state), Object.assign(state, { other_only_voter: 2 })]
  const sideWrites = { sinceMs: 0, bytes: 2 ** 20, lastMs: 60_000 }
  const { event, data } = statusOf(split, { sideWrites }).summary
  assert.match(event!, 'about 1MiB of writes, the last around 1970-01-01T00:01:00Z')
  assert.is(data, 'Recent writes are at risk.')
})

test('no step of a rising min_in_sync makes a loss block that was survived before', () => {
  const state = threePeers()
  addDisk(state, addPeer(state, 'p4'))
  for (const [at, peer] of state.peers.entries()) peer.domains.zone = at % 2 ? 'west' : 'east'
  state.volumes.push(makeVolume(1, 'db'))
  const policy = {
    ...makePolicy(1, 'default', 4),
    min_in_sync: 1,
    deferred_min_in_sync: 2,
    max_per: { zone: 2 },
  }
  state.policies = [policy]
  const blocking = () =>
    statusOf(shown => Object.assign(shown, state)).survival!.flatMap(({ fault, critical }) =>
      critical.filter(one => one.policies.length > 0).map(one => `${fault} ${one.name}`),
    )
  for (const inSync of [
    [1, 2],
    [1, 2, 3],
    [1, 2, 3, 4],
  ]) {
    policy.pgs = [makePg(0, [1, 2, 3, 4], inSync)]
    if (planMinInSync(state).length > 0) policy.min_in_sync = 2
    assert.equal(blocking(), [], `with ${inSync.length} replicas`)
  }
  assert.is(policy.min_in_sync, 2)
})

const dbOnP3: Change = state => {
  state.volumes[0]!.attachments = [{ peer: 3, generation: 1 } as never]
}
const pathToP3 = (answered_ago_ms: number | null): StatusFacts => ({
  self: 1,
  paths: [{ from: 1, to: 3, relay: null, answered_ago_ms } as never],
})
const errorsOf = (change: Change, facts: StatusFacts) =>
  statusOf(change, facts)
    .reasons.filter(one => one.severity === 'error')
    .map(one => `${one.code}: ${one.message}`)

test('the volumes of a peer that runs but is cut off are an error', () => {
  const [error] = errorsOf(state => [p3Dead(state), dbOnP3(state)], pathToP3(10))
  assert.match(error!, /^volumes_stranded: .* db, which p3 had attached when it was cut off/)
})

test('a draining peer counts as dead as soon as gossip and the probes have lost it', () => {
  const draining: Change = state => [
    dbOnP3(state),
    Object.assign(state.peers[2]!, { state: 'draining' }),
  ]
  const presenceOf = (id: number) => (id === 3 ? 'suspect' : 'up')
  assert.equal(errorsOf(draining, { presenceOf, ...pathToP3(10) }), [])
  const { health, summary, reasons } = statusOf(draining, { presenceOf, ...pathToP3(null) })
  assert.equal(
    [health, summary.volumes],
    ['error', 'The only volume is attached on a peer that is down.'],
  )
  assert.ok(reasons.some(one => one.code === 'margin_lost'))
})

test('the failed system disk of a peer is not reported once that peer has died', () => {
  const facts = { presenceOf: () => 'suspect' as const, peers: { 3: { findings: [failedDisk] } } }
  assert.is(errorsOf(p3Dead, { ...facts, ...pathToP3(10) }).length, 1)
  assert.equal(errorsOf(p3Dead, { ...facts, ...pathToP3(null) }), [])
})

test('a service with one peer is noted', () => {
  const notesWith = (peers: number[]) =>
    lines(state => addShare(state, peers)).filter(line => line.startsWith('Note'))
  assert.equal(notesWith([2]), ['Note: share db has only the peer p2, and stops with it'])
  assert.equal(notesWith([2, 3]), [])
})

test('a conversion that has stopped for lack of space is a warning', () => {
  const { reasons } = statusOf(({ volumes: [volume] }) => {
    volume!.conversion = { phase: 'copying' } as never
    volume!.sweeps.copy.progress.stall = 'no_space'
  })
  assert.match(reasons.find(one => one.code === 'movement_no_space')!.message, 'convert-db')
})

test.run()
