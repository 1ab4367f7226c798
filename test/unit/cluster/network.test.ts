// Tests what `shoal status` says about the network, and that its parts agree on which peers run.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type FaultyPath, faultyPaths } from '../../../src/common/path-faults.ts'
import { gossipViewOf } from '../../../src/daemon/gossip/feed.ts'
import { ownHosts, withUnpluggedHosts } from '../../../src/daemon/self.ts'
import type { PathReport } from '../../../src/data/protocol.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { readBody, writeBody } from '../../../src/gossip/records/body-codec.ts'
import { ByteReader, ByteWriter } from '../../../src/gossip/records/bytes.ts'
import type { DigestBody } from '../../../src/gossip/records/types.ts'
import type { StatusView } from '../../../src/services/cluster/health/status.ts'
import { addDisk, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { statusOf as plainStatusOf } from '../../helpers/fixtures/status-fixture.ts'

const test = suite('network status')

const disks = { 1: {}, 2: {}, 3: {} }
const statusOf: typeof plainStatusOf = (change, more) => plainStatusOf(change, { disks, ...more })

function faulty(from: number, to: number, fault: FaultyPath['fault']): FaultyPath {
  const ends = { local: `10.0.1.${from}`, remote: `10.0.1.${to}`, interface: 'eth1' }
  return { to, fault, ...ends, loss_ppm: 4_000 * from }
}

/** Returns the messages for faults of the links in `pairs`, which both ends report. */
function messagesOf(fault: FaultyPath['fault'], pairs: string[], change = (_: ClusterState) => {}) {
  const pathFaults = new Map([1, 2, 3].map(peer => [peer, [] as FaultyPath[]]))
  for (const [a, b] of pairs.map(pair => [...pair].map(Number) as [number, number])) {
    pathFaults.get(a)!.push(faulty(a, b, fault))
    pathFaults.get(b)!.push(faulty(b, a, fault))
  }
  const peers = Object.fromEntries(
    [...pathFaults].map(([id, path_faults]) => [id, { path_faults }]),
  )
  const { reasons } = statusOf(change, { peers })
  return reasons.filter(one => /^(path|link)_/.test(one.code)).map(one => one.message)
}

function path(from: number, to: number, more: Partial<PathReport> = {}): PathReport {
  const unknown = { local: null, interface: null, speed_mbit: null, rtt_us: null, fault: null }
  const idle = { is_fallback: false, loss_ppm: 0, sent_bytes: 0, answered_ago_ms: 500 }
  return { from, to, relay: null, remote: null, state: 'active', ...unknown, ...idle, ...more }
}

const silent = { state: 'unknown', answered_ago_ms: null } as const
const statesOf = (status: StatusView) => status.peers.map(peer => peer.state).join()
const textOf = (status: StatusView) =>
  status.reasons.map(one => `${one.message}; ${one.next}`).join()

test('a peer that lacks processor time is named instead of its links and its disks', () => {
  const finding = { health: 'warn', code: 'processor_busy', message: 'm', next: 'n' } as const
  const codesOf = (busy: number, path_faults: FaultyPath[], write_us = 100) => {
    const peers = {
      1: { path_faults },
      [busy]: { findings: [finding], ...(busy === 1 && { path_faults }) },
    }
    const disks = {
      1: { write_us: 100 },
      2: { write_us },
      3: { write_us: 100 },
      4: { write_us: 100 },
    }
    return statusOf(state => addDisk(state, 1), { peers, disks }).reasons.map(one => one.code)
  }
  const slow = [faulty(1, 2, 'slow')]
  assert.equal(codesOf(1, []), [], 'a busy peer that keeps up')
  assert.equal(codesOf(1, slow), ['processor_busy'])
  assert.equal(codesOf(2, slow), ['processor_busy'])
  assert.equal(codesOf(3, slow), ['link_slow'])
  assert.equal(codesOf(2, [faulty(1, 2, 'lossy')]), ['link_lossy'])
  assert.equal(codesOf(2, [], 200_000), ['processor_busy'])
  assert.equal(codesOf(3, [], 200_000), ['disk_slower_than_class'])
})

test('a starved peer is the cause of a lost quorum, and of the absence of a running peer', () => {
  const findings = [{ health: 'warn', code: 'processor_starved', message: 'm', next: 'n' } as const]
  const rootsOf = (starved: number, change: (state: ClusterState) => unknown, dead = 0) => {
    const presenceOf = (peer: number) => (peer === dead ? 'down' : 'up')
    const { reasons } = statusOf(change, { peers: { [starved]: { findings } }, presenceOf })
    return reasons.filter(one => one.cause === undefined).map(one => one.code)
  }
  const markDown = (state: ClusterState) => Object.assign(state.peers[2]!, { state: 'down' })
  assert.equal(
    rootsOf(1, state => Object.assign(state, { reachable: false })),
    ['processor_starved'],
  )
  assert.equal(rootsOf(3, markDown), ['processor_starved'])
  assert.equal(rootsOf(1, markDown), ['processor_starved'], 'the leader')
  assert.equal(rootsOf(2, markDown), ['peer_down', 'processor_starved'])
  assert.equal(rootsOf(1, markDown, 3), ['peer_down', 'processor_starved'])
})

test('asks to repair the links of an excluded peer, and not to start it or to wait', () => {
  const status = statusOf(state => {
    state.faults.exclusions = [{ peer: 3, cause: 'partition', others: [2] }]
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  })
  assert.match(textOf(status), 'p3 is excluded from replication: its link to p2 has failed')
  assert.match(textOf(status), 'repair the network to p3')
  assert.not.match(textOf(status), /start|wait/)
})

test('a volume is blocked while it needs a replica on the excluded side of a partition', () => {
  const statusWith = (in_sync: number[]) =>
    statusOf(state => {
      state.faults.exclusions = [{ peer: 3, cause: 'partition', others: [2] }]
      state.volumes[0]!.attachments = [{ peer: 2, generation: 1 } as never]
      for (const pg of state.policies[0]!.pgs) pg.in_sync = in_sync
    })
  assert.is(statusWith([1, 2]).volumes.blocked, 0)
  assert.is(statusWith([1, 3]).volumes.blocked, 1)
  assert.match(textOf(statusWith([1, 3])), /p2 cannot reach p3: .*need replicas on both sides/)
})

test('the volumes of an excluded peer are moved to the side that was kept', () => {
  const status = statusOf(state => {
    state.faults.exclusions = [{ peer: 3, cause: 'partition', others: [2] }]
    state.faults.cut_offs = [[3, 2]]
    state.volumes[0]!.attachments = [{ peer: 3, generation: 1 } as never]
  })
  assert.match(textOf(status), /p3 cannot reach p2: .*on a peer that is not excluded/)
})

test('names a link, the port that faulty links share, or their network', () => {
  assert.equal(messagesOf('relayed', ['12']), [
    'the link between p1 (eth1, 10.0.1.1) and p2 (eth1, 10.0.1.2) is down; another peer relays the traffic, which is slower',
  ])
  assert.equal(messagesOf('lossy', ['12', '23']), [
    'the port of p2 (eth1, 10.0.1.2) loses up to 1.2 % of its packets',
  ])
  assert.match(
    messagesOf('down', ['12', '23', '13']).join(),
    /^the network between p1 .*p3 .* is down/,
  )
})

test('ignores the paths of a peer that is down', () => {
  const stop = (state: ClusterState) => {
    state.peers[1]!.state = 'down'
  }
  assert.equal(messagesOf('slow', ['12', '23'], stop), [])
})

test('names the only chosen network if it is down between running peers', () => {
  const statusWith = (...pairs: string[]) => {
    const faultsOf = (from: number) =>
      pairs.filter(pair => pair[0] === `${from}`).map(pair => faulty(from, Number(pair[1]), 'cut'))
    const peers = Object.fromEntries([1, 2, 3].map(id => [id, { path_faults: faultsOf(id) }]))
    return statusOf(state => state.volumes.push(makeVolume(1, 'db')), { peers })
  }
  const all = statusWith('12', '21', '13', '31', '23', '32')
  assert.equal([all.health, all.summary.volumes], ['error', 'Some I/O is blocked or fails.'])
  assert.match(all.summary.next!, '--fallback-networks')
  // The leader can still exclude one end.
  assert.is(statusWith('23', '32').health, 'warn')
  // The other end has just died or returned.
  assert.is(statusWith('13', '23').health, 'ok')
  assert.is(faultyPaths([path(1, 2, { fault: 'down', state: 'unknown' })])[0]!.fault, 'cut')
})

test('a witness and a fallback network may be slow', () => {
  const makeWitness = (state: ClusterState) => {
    state.peers[2]!.witness = true
  }
  assert.equal(messagesOf('slow', ['13', '23'], makeWitness), [])
  assert.is(messagesOf('lossy', ['13', '23'], makeWitness).length, 1)
  const faults = (['slow', 'down'] as const).map(fault => path(1, 2, { fault, is_fallback: true }))
  assert.equal(
    faultyPaths(faults).map(one => one.fault),
    ['down'],
  )
})

test('the advice for a peer that is down keeps its disks, and starts no replaced peer', () => {
  const adviceFor = (name: string) =>
    textOf(
      statusOf(state => {
        Object.assign(state.peers[2]!, { name, state: 'down' })
      }),
    )
  assert.match(
    adviceFor('p3'),
    /start shoal on p3; .*--existing --confirm p3; if it is permanently/,
  )
  assert.match(adviceFor('p3.lost'), '--existing --confirm p3.lost')
  assert.not.match(adviceFor('p3.lost'), 'start shoal')
})

test('a peer behind a relay is up, although no gossip arrives from it', () => {
  const paths = [path(1, 2, silent), path(1, 2, { relay: 3 })]
  const presenceOf = (peer: number) => (peer === 2 ? 'down' : 'up')
  const status = statusOf(() => undefined, { self: 1, paths, presenceOf })
  assert.equal([statesOf(status), status.reasons], ['up,up,up', []])
})

test('the first peer to return after a shutdown shows itself up, and the others down', () => {
  const stop = (state: ClusterState) => {
    Object.assign(state, { reachable: false, leader: null })
    state.peers[1]!.state = 'down'
  }
  const paths = [path(2, 1, silent), path(2, 3, silent)]
  const status = statusOf(stop, { self: 2, paths, presenceOf: id => (id === 2 ? 'up' : 'unknown') })
  assert.equal([statesOf(status), status.volumes.blocked], ['down,up,down', 1])
  assert.match(textOf(status), 'start shoal on p1, p3')
  assert.not.match(textOf(status), /I\/O continues|network|response from.*p2/)
})

test('a peer that only lacks the link to the leader suggests no start and no recovery', () => {
  const cut = (state: ClusterState) => Object.assign(state, { reachable: false, leader: null })
  const paths = [path(2, 1, silent), path(2, 3)]
  const status = statusOf(cut, { self: 2, paths, voterAnswers: [{ voter: 3, leader: 1 }] })
  assert.equal(
    status.reasons.map(one => one.code),
    ['leader_unreachable', 'io_waits'],
  )
  assert.not.match(textOf(status), /start|recover/)
})

test('a peer that is down but answers another one is not to be started, and its volumes block', () => {
  const evict = (state: ClusterState) => {
    state.peers[1]!.state = 'down'
    state.volumes[0]!.attachments = [{ peer: 2, generation: 1 } as never]
  }
  const running = statusOf(evict, { self: 1, paths: [path(1, 2, silent), path(3, 2)] })
  assert.not.match(textOf(running), 'start')
  assert.is(running.volumes.blocked, 1)
  const stale = statusOf(evict, { self: 1, paths: [path(3, 2, { answered_ago_ms: 20_000 })] })
  assert.match(textOf(stale), 'start shoal on p2')
})

test('the problems count volumes as the summary does', () => {
  const degrade = (state: ClusterState) => {
    state.volumes.push({ ...makeVolume(2, 'old~2'), recycled: {} as never })
    state.peers[2]!.state = 'down'
  }
  const status = statusOf(degrade)
  assert.is(status.volumes.degraded, 1)
  assert.match(textOf(status), '1 volume of policy default and 1 in the recycle bin: ')
})

test('replicas that are about to be placed need no further disks', () => {
  const status = statusOf(state => {
    state.volumes = []
    for (const pg of state.policies[0]!.pgs) Object.assign(pg, { members: [1, 2], in_sync: [1, 2] })
  })
  const reasons = status.reasons.filter(one => one.cause === undefined)
  assert.match(
    textOf({ ...status, reasons }),
    /^policy default: .*; wait for the replicas to be created$/,
  )
})

test('a digest carries the faulty paths and a failed cache', () => {
  const digest: DigestBody = {
    ...{ kind: 'digest', state: 'up', sent_at_ms: 1, map_epoch: 2, load_percent: 3 },
    ...{ control_version: '1', data_version: '1', disks: [], scrubs: [] },
    path_faults: [faulty(1, 2, 'slow'), faulty(1, 3, 'down')],
    cache_failure: { path: '/dev/sdb', reason: 'it returned a corrupt block' },
  }
  const out = new ByteWriter()
  writeBody(out, digest)
  assert.equal(readBody('digest', new ByteReader(out.finish())), digest)
})

test('gossip dials the address of a path that works first', () => {
  const state = threePeers()
  const addresses = ['10.0.1.2:7441', '10.0.2.2:7441']
  state.peers[1]!.addresses = addresses.map(address => ({ role: 'gossip', address }))
  const paths = [
    path(1, 2, { remote: '10.0.1.2', state: 'down' }),
    path(1, 2, { remote: '10.0.2.2' }),
  ]
  assert.equal(gossipViewOf(state, 1, paths)!.members[1]!.addresses, addresses.toReversed())
})

test('an address stays registered while its cable is out, but not once it is removed', () => {
  const registered = ['10.0.1.1', '10.0.2.1', '10.0.3.1', '127.0.0.1'].map(
    host => ({ role: 'data', address: `${host}:7440` }) as const,
  )
  const configured = () => new Set(['10.0.1.1', '10.0.2.1', '127.0.0.1'])
  assert.equal(withUnpluggedHosts(registered, ['10.0.1.1'], configured), ['10.0.1.1', '10.0.2.1'])
})

test('the bridges of containers are advertised after the ports', () => {
  const names = ['docker0', 'br-0123456789ab', 'vmbr0', 'br-storage']
  const interfaces = Object.fromEntries(
    names.map((name, at) => [name, [{ address: `10.0.${at}.1`, family: 'IPv4' } as never]]),
  )
  assert.equal(ownHosts(interfaces), ['10.0.2.1', '10.0.3.1', '10.0.0.1', '10.0.1.1'])
})

test.run()
