// Tests the conclusions of `shoal qualify`: the limit of a ladder, the remarks on drives, and which writes
// a replica must have after a drill.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { chooseTargets, type DrillRequest } from '../../../src/clients/qualify/drill.ts'
import { DrillRecord } from '../../../src/clients/qualify/drill-record.ts'
import { Ladder } from '../../../src/clients/qualify/ladder.ts'
import { concludeLadder } from '../../../src/clients/qualify/limits.ts'
import { concludeDrill, drillRemarks, driveRemarks } from '../../../src/clients/qualify/remarks.ts'
import type { DrillReport, Measurement, Report, Rung } from '../../../src/clients/qualify/report.ts'
import type { Session } from '../../../src/clients/qualify/scratch.ts'
import { countLost } from '../../../src/services/qualify/drill-plan.ts'

function measured(per_second: number, more: Partial<Measurement> = {}): Measurement {
  const latencies = { p50_us: Math.round(1e6 / per_second), p99_us: 0, max_us: 0 }
  return {
    per_second,
    bytes_per_second: 0,
    ...latencies,
    wrong: 0,
    busiest: null,
    flushes: null,
    ...more,
  }
}

/** Three peers with one disk each. `rates` overrides the rate of 1000, by a key such as `d2` or `1>3`. */
function conclusionOf(rates: Record<string, Measurement>): string {
  const results = (key: string) => {
    const one = rates[key] ?? measured(1000)
    return { small_write: one, large_write: rates[`${key} large`] ?? one }
  }
  const peers = [1, 2, 3]
  const rungs = peers.flatMap((peer): Rung[] => [
    { kind: 'drive', peer, disk: peer, share: 1, results: results(`d${peer}`) },
    ...peers
      .filter(to => to !== peer)
      .map((to): Rung => ({ kind: 'link', peer, to, share: 1, results: results(`${peer}>${to}`) })),
  ])
  for (const kind of ['volume', 'device'] as const)
    rungs.push({ kind, peer: 1, results: results(kind in rates ? kind : 'volume') })
  return concludeLadder(rungs).message.replace('Writes are limited by ', '')
}

const slow = measured(100)
const allSlow = (...keys: string[]) => Object.fromEntries(keys.map(key => [key, slow]))

test('a slow drive is named, although the links to it are as slow', () => {
  const behind = allSlow('volume', '1>2', '3>2')
  assert.is(conclusionOf({ ...behind, d2: slow }), 'disk 2 on peer 2.')
  const flushing = measured(100, { flushes: { per_request: 1, time_share: 0.9 } })
  assert.is(conclusionOf({ ...behind, d2: flushing }), 'the flushes of disk 2 on peer 2.')
  assert.is(conclusionOf({}), 'the drives.')
})

test('a slow drive is named, although it has stalled the measurement of one link', () => {
  const links = { '1>2': measured(34), '3>2': measured(16) }
  assert.is(conclusionOf({ ...links, d2: slow, volume: measured(32) }), 'disk 2 on peer 2.')
  assert.match(conclusionOf({ '3>2': measured(16), volume: measured(32) }), 'inconclusive')
})

test('a volume that is faster than one of its drives allows is inconclusive', () => {
  const faster = { d2: measured(1847), volume: measured(4566) }
  const others = ['d1', 'd3', '1>2', '1>3', '2>1', '2>3', '3>1', '3>2'].map(key => [
    key,
    measured(9000),
  ])
  assert.match(
    conclusionOf({ ...Object.fromEntries(others), ...faster }),
    /inconclusive: .*4566.*1847/,
  )
})

test('a slow drive is named, although its rate varies from one load to the next', () => {
  const withLinksAt = (rate: number) => {
    const behind = measured(rate)
    return conclusionOf({ d2: slow, volume: behind, '1>2': behind, '3>2': behind })
  }
  for (const rate of [140, 71, 69, 45, 30]) assert.is(withLinksAt(rate), 'disk 2 on peer 2.')
  assert.is(withLinksAt(10), 'the network port of peer 2.')
  const parts = allSlow('d2', '1>2', '3>2')
  assert.is(conclusionOf({ ...parts, volume: measured(40) }), 'disk 2 on peer 2.')
  assert.is(conclusionOf({ volume: measured(400) }), 'the latency of each request.')
  const link = measured(60)
  assert.is(
    conclusionOf({ d2: slow, '3>2': slow, volume: link, '1>2': link, '2>1': link }),
    'the link between peer 1 and peer 2.',
  )
})

test('a slow link, a slow port and a slow network are distinguished', () => {
  assert.is(conclusionOf(allSlow('volume', '1>3', '3>1')), 'the link between peer 1 and peer 3.')
  assert.is(conclusionOf(allSlow('volume', '1>3', '3>1', '2>3')), 'the network port of peer 3.')
  assert.is(conclusionOf(allSlow('volume', '1>3', '1>2', '2>3')), 'the network.')
  assert.is(
    conclusionOf(allSlow('volume large', '1>3 large')),
    'Small writes are limited by the drives, and large writes by the link between peer 1 and peer 3.',
  )
})

test('a drive is not blamed for the busy core of its peer', () => {
  const starved = measured(100, { busiest: { peer: 2, thread: 's', running: 0.1, waiting: 0.85 } })
  const rates = { volume: starved, d2: starved, '1>2': starved, '3>2': starved }
  assert.is(conclusionOf(rates), 'a busy core on peer 2.')
  assert.is(conclusionOf({ ...rates, volume: slow }), 'a busy core on peer 2.')
  assert.is(conclusionOf({ device: slow }), 'the block device.')
  assert.is(conclusionOf({ volume: slow }), 'the latency of each request.')
})

test('a thread that has a whole core is named', () => {
  const busiest = { peer: 2, thread: 'store-d2', running: 0.95, waiting: 0 }
  assert.is(conclusionOf({ volume: measured(100, { busiest }) }), 'the thread store-d2 on peer 2.')
})

test('a busy core is not blamed for small writes that fill a slow link', () => {
  const busiest = { peer: 1, thread: 'io', running: 0.1, waiting: 0.8 }
  const small = measured(231, { bytes_per_second: 231 * 4096, busiest })
  const large = measured(1, { bytes_per_second: 2 ** 20 })
  const rates = { volume: small, '1>3': small, 'volume large': large, '1>3 large': large }
  assert.is(conclusionOf(rates), 'the link between peer 1 and peer 3.')
})

test('the ladder writes nothing until every disk has reported its space', async () => {
  const replies = [null, 4096].map(available => ({ disks: [{ id: 1, state: 'in', available }] }))
  const api = { call: async () => replies.shift() }
  const { signal } = new AbortController()
  const session = { api, signal, peers: [], policy: { blocks_per_extent: 1024 } }
  const ladder = new Ladder(session as unknown as Session, [], 1)
  assert.is((await ladder.climb().catch(thrown => thrown)).code, 'no_space')
})

test('a slow link gets no more large requests than it carries in half a second', async () => {
  const depths = new Map<string, number>()
  const disks = [1, 2].map(id => ({ id, disk: id, peer: `p${id}`, available: 2 ** 40, extents: 1 }))
  const replies: Record<string, unknown> = {
    'capacity.show': { disks },
    'volume.layout': { disks, extents: 2 },
    'network.links': [],
    'qualify.counters': { threads: [], drives: [] },
  }
  const peers = disks.map(({ id, peer: name }) => {
    const call = async (
      operation: string,
      { body = {} }: { body?: Record<string, unknown> } = {},
    ) => {
      const isLocal = `${body.disks}` === `${id}`
      const key = isLocal ? 'drive' : 'link'
      if (body.block_size === 2 ** 20)
        depths.set(key, Math.max(depths.get(key) ?? 0, Number(body.depth)))
      const sample = { requests: 1, elapsed_us: 1, p50_us: isLocal ? 1_000 : 200_000 }
      return replies[operation] ?? { state: 'ok', ...sample }
    }
    return { id, name, api: { call } }
  })
  const { signal } = new AbortController()
  const session = { ...peers[0], peers, signal, note: String, policy: { blocks_per_extent: 1024 } }
  await new Ladder(session as unknown as Session, [], 1).climb()
  assert.equal(Object.fromEntries(depths), { drive: 8, link: 2 })
})

function remarksOn(changes: Partial<Report['drives'][number]>, single: Measurement): string {
  const kind = { model: '', is_rotational: false, is_zoned: false, has_log: false }
  const cache = { is_flushed: true, has_fua: false, cache: 'on' } as const
  const drive = { peer: 2, role: 'disk', disk: 4, ...kind, ...cache, ...changes } as const
  const rung: Rung = { kind: 'drive', peer: 2, disk: 4, results: { single_write: single } }
  return driveRemarks([drive], [rung])
    .map(one => `${one.severity}: ${one.message}`)
    .join('\n')
}

test('drives are judged by their caches, their flushes and their speed', () => {
  const unflushed = measured(2000, { flushes: { per_request: 0, time_share: 0 } })
  assert.is(remarksOn({}, measured(2000)), '')
  assert.match(remarksOn({ is_flushed: false }, unflushed), /^error: .*does not flush/)
  assert.match(remarksOn({}, unflushed), 'only 0.00 flushes')
  assert.is(remarksOn({ has_fua: true }, unflushed), '')
  assert.match(remarksOn({}, measured(20_000)), 'only a cache can')
  assert.is(remarksOn({ cache: 'off', is_flushed: false }, measured(20_000)), '')
  assert.match(remarksOn({ is_rotational: true }, measured(2000)), 'only a cache can')
  assert.is(remarksOn({ is_rotational: true, has_log: true }, measured(2000)), '')
  assert.match(remarksOn({}, measured(200)), 'too slow for a log')
  assert.match(remarksOn({ is_zoned: true }, measured(2000)), 'zoned')
})

test('a block is lost unless it has its last acknowledged write, or a later one', () => {
  assert.equal(countLost([5, 6, 3, 4], 6), { blocks: 4, lost: 0 })
  assert.equal(countLost([5, 6, 7, 4], 6), { blocks: 4, lost: 0 })
  assert.equal(countLost([5, 2, null, 0], 6), { blocks: 4, lost: 3 })
  assert.equal(countLost([1, undefined, 0, 0], 2), { blocks: 1, lost: 0 })
})

const allOpen = { sessions: { 1: 'one', 2: 'two' }, uninterrupted: ['one', 'two'] }

test('a new session counts only once its own peer confirms that the disk has stayed open', () => {
  const confirmed = new Set<string>()
  const [owner, other] = [new DrillRecord(0, 0, confirmed), new DrillRecord(0, 0, confirmed)]
  const report = (record: DrillRecord, acknowledged: number, session: string) => {
    const writer = { acknowledged, stalls: [], errors: 0 }
    const uninterrupted = record === owner ? [session] : []
    record.add({ boot: 'a', writer, undisturbed: [1], sessions: { 1: session }, uninterrupted }, 0)
    return record.requiredOn(1)
  }
  assert.equal([report(owner, 1, 'first'), report(other, 10, 'first')], [1, 10])
  assert.is(report(other, 20, 'announced'), 10)
  assert.equal([report(owner, 2, 'announced'), report(other, 30, 'announced')], [2, 30])
  assert.is(report(other, 40, 'reopened'), 30)
})

test('a disk is held only to the writes that were confirmed before it was disturbed', () => {
  const record = new DrillRecord(0, 0, new Set())
  const add = (acknowledged: number, undisturbed: number[] | null) =>
    record.add(
      { ...allOpen, boot: 'a', writer: { acknowledged, stalls: [], errors: 0 }, undisturbed },
      0,
    )
  add(10, [1, 2])
  add(20, null)
  add(30, [1])
  add(40, [1, 2])
  add(50, null)
  assert.equal([record.requiredOn(1), record.requiredOn(2)], [40, 10])
  assert.equal([record.hasLost(1), record.hasLost(2)], [false, true])
  assert.is(record.summary().acknowledged, 50)
})

const powerCut = { peer: 2, has_rebooted: true, was_stopped: false, has_lost_drive: false }

test('a harmless event fails the drill', () => {
  const errors = (fault: DrillReport['fault'], events: Partial<typeof powerCut>) =>
    drillRemarks({
      fault,
      targets: [{ ...powerCut, ...events }],
      writers: [],
      replicas: [{ disk: 4, peer: 2, state: 'checked', blocks: 9, lost: 0 }],
      scrub: { blocks: 1, bad: 0 },
    })
      .flatMap(one => (one.severity === 'error' ? one.message : []))
      .join()
  for (const fault of ['server', 'all'] as const) {
    assert.is(errors(fault, {}), '')
    assert.match(errors(fault, { was_stopped: true }), 'shut down cleanly')
    assert.match(errors(fault, { has_rebooted: false }), 'did not lose its power')
  }
  const restart = { has_rebooted: false, was_stopped: true }
  assert.match(errors('drive', restart), 'no drive of peer 2 was pulled')
  assert.is(errors('drive', { ...restart, has_lost_drive: true }), '')
})

test('a disk that leaves with its daemon was not pulled', () => {
  const record = new DrillRecord(0, 0, new Set())
  const writer = { acknowledged: 1, stalls: [], errors: 0 }
  record.add({ ...allOpen, boot: 'a', writer, undisturbed: [2, 3] }, 0)
  record.add({ ...allOpen, boot: 'a', writer, undisturbed: [3], was_stopped: true }, 0)
  record.add({ ...allOpen, boot: 'a', writer: null, undisturbed: [], was_stopped: true }, 0)
  assert.equal(
    [1, 2, 3].map(disk => record.hasLostWhileRunning(disk)),
    [true, false, false],
  )
})

test('a drill that has checked nothing does not pass', () => {
  const severities = (state: DrillReport['replicas'][number]['state']) =>
    drillRemarks({
      fault: 'server',
      targets: [powerCut],
      writers: [],
      replicas: [{ disk: 4, peer: 2, state, blocks: state === 'checked' ? 9 : 0, lost: 0 }],
      scrub: { blocks: 1, bad: 0 },
    }).map(one => one.severity)
  assert.equal(severities('checked'), [])
  for (const state of ['running', 'missed', 'unreadable'] as const)
    assert.equal(severities(state), ['error'])
})

test('a disk outside of the tested policy has proved nothing', () => {
  const severities = (...counts: number[]) =>
    drillRemarks({
      fault: 'server',
      targets: [powerCut],
      writers: [],
      replicas: counts.map((blocks, disk) => ({
        disk,
        peer: 2,
        state: 'checked',
        blocks,
        lost: 0,
      })),
      scrub: { blocks: 1, bad: 0 },
    }).map(one => one.severity)
  assert.equal(
    [severities(9, 0), severities(0), severities()],
    [['warn'], ['warn', 'error'], ['error']],
  )
})

/** Aims a drill at a pair that has one volume in `state`, and either of whose peers may be stopped. */
function verdictOn(fault: DrillReport['fault'], state: string, may_fail: number): Promise<string> {
  const replies: Record<string, unknown> = {
    'cluster.show': { peer: 'p1', voters: ['p1', 'p2'], may_fail, safety: '' },
    'disk.list': [],
    'volume.list': [{ name: 'db', state, labels: {} }],
    'peer.ok_to_stop': { ok: true, reasons: [] },
  }
  const api = { call: async (route: string) => replies[route] }
  const session = { api, peers: [{ name: 'p1' }, { name: 'p2' }], policy: { copies: 2 } }
  return chooseTargets(session as unknown as Session, { fault, target: 'p2' } as DrillRequest).then(
    () => 'allowed',
    thrown => thrown.code,
  )
}

test('a pair with volumes needs its tie-breaker for a sudden fault', async () => {
  for (const fault of ['server', 'cable'] as const) {
    assert.is(await verdictOn(fault, 'ok', 0), 'refused')
    assert.is(await verdictOn(fault, 'ok', 1), 'allowed')
  }
  assert.is(await verdictOn('drive', 'ok', 0), 'allowed')
})

test('a drill endangers neither the recycle bin nor retained snapshots', async () => {
  for (const state of ['deleted', 'retained'])
    assert.is(await verdictOn('all', state, 1), 'refused')
  assert.is(await verdictOn('all', 'deleting', 1), 'allowed')
})

test('the conclusion of a drill has only the stalls of the peers that were not its target', () => {
  const rest = { acknowledged: 50, errors: 0, per_second: [], read_back: null }
  const writers = [2_000, 60_000].map((ms, at) => ({
    ...rest,
    peer: at + 1,
    stalls: [{ at_ms: 0, ms }],
  }))
  const conclude = (fault: DrillReport['fault'], ...peers: number[]) => {
    const targets = peers.map(peer => ({ ...powerCut, peer }))
    return concludeDrill({ fault, targets, writers, replicas: [], scrub: null }).message
  }
  assert.match(conclude('cable', 2), 'the other peers stalled for at most 2.0 s.')
  assert.is(conclude('all', 1, 2), 'None of 100 acknowledged writes was lost.')
})

test.run()
