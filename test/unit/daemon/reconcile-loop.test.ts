// Tests the scheduling of reconciliation passes and their proposals.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { ReconcileLoop } from '../../../src/daemon/reconcile/loop.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { Command } from '../../../src/data/command.ts'
import { plan } from '../../../src/placement/index.ts'
import { planInput } from '../../../src/services/cluster/placement-input.ts'
import { makePg, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const loop = suite('reconcile loop')
const groups = 64
const perDisk = 4

/** Returns three peers and a policy whose PG table matches the plan. */
function placed(inSync: number[]) {
  const state = threePeers()
  const policy = state.policies[0]!
  policy.pg_count = groups
  policy.pgs = []
  const { width, slots, disks } = plan(planInput(state)).policies[0]!.table
  policy.pgs = Array.from({ length: groups }, (_, index) => {
    const row = [...slots.subarray(index * width, (index + 1) * width)]
    const members = row.map(slot => disks[slot] as number)
    return makePg(index, members, inSync)
  })
  return { state, policy }
}

/** Sets up a cluster whose third disk is empty. Each join takes `joinMs`. */
function lagging(accepts: boolean, joinMs = 0) {
  const clock = new SteppedClock(10)
  const { state, policy } = placed([1, 2])
  for (const pg of policy.pgs) pg.out = [{ disk: 3, out_at: 0, full: false }]
  const proposed: number[] = []
  const join = (pg: (typeof policy.pgs)[number]) => {
    if (joinMs === 0) return Object.assign(pg, { in_sync: [1, 2, 3] })
    pg.joining = { disk: 3, join_at: pg.epoch }
    return clock.after(joinMs, () => {
      Object.assign(pg, { in_sync: [1, 2, 3], joining: null })
      state.index++
      cluster.invalidate()
      loops.wake()
    })
  }
  const propose = (command: Command) => {
    if (command.type !== 'pg_join') throw new Error(`unexpected proposal ${command.type}`)
    proposed.push(clock.nowMs())
    const result = accepts ? 'done' : 'refused'
    if (accepts) for (const { pg } of command.items) join(policy.pgs[pg.index]!)
    state.index++
    return { outcome: { applied: { type: 'pgs', results: command.items.map(() => ({ result })) } } }
  }
  const data = {
    request: async (method: string, params: { command: Command }) => {
      if (method === 'state.get') return structuredClone(state)
      if (method === 'time.get') return { time_ms: clock.nowMs() }
      return method === 'propose' ? propose(params.command) : { sessions: [] }
    },
  } as unknown as DataPort
  const cluster = new ClusterPort(data, { clock, random: seededRandom(1) })
  const loops = new Loops(clock, createLog('error'))
  new ReconcileLoop(cluster, {
    clock,
    log: createLog('error'),
    limits: { joinsMax: groups, backoffMsMax: 0, rowsMax: groups },
    intervalMs: 1_000,
    spaces: async () => new Map(),
    storeStates: async () => new Map(),
    loops,
  })
  return { clock, proposed, loops }
}

loop('the next joins start as soon as the running ones have finished', async () => {
  const { clock, proposed, loops } = lagging(true, 250)
  loops.wake()
  await clock.pass(groups * 1_000)
  loops.stop()
  assert.is(proposed.length, groups / perDisk)
  const tookMs = proposed.at(-1)! - proposed[0]!
  assert.ok(tookMs < (groups / perDisk) * 400, `${tookMs} ms`)
})

loop('passes follow each other quickly while they make progress', async () => {
  const { clock, proposed, loops } = lagging(true)
  loops.wake()
  await clock.pass(groups * 1_000)
  loops.stop()
  assert.is(proposed.length, groups / perDisk)
  const tookMs = proposed.at(-1)! - proposed[0]!
  assert.ok(tookMs < (groups / perDisk) * 200, `${tookMs} ms`)
})

loop('a rejected proposal is retried at the normal interval', async () => {
  const { clock, proposed, loops } = lagging(false)
  loops.wake()
  await clock.pass(10_000)
  loops.stop()
  assert.ok(proposed.length >= 9 && proposed.length <= 10, `${proposed.length} proposals`)
})

/** Returns what is proposed in ten seconds when PG growth is due and is accepted or rejected. */
async function growing(accepts: boolean, root_bytes = 0): Promise<string[]> {
  const clock = new SteppedClock(10)
  const { state, policy } = placed([1, 2, 3])
  policy.follows_disks = true
  state.volumes.push(makeVolume(1, 'db'))
  const disks = { 1: { root_bytes, root_bytes_max: 1e6 } }
  const proposed: string[] = []
  const propose = ({ type }: Command) => {
    proposed.push(type)
    state.index++
    if (type !== 'grow_policy') return { outcome: { applied: {} } }
    if (!accepts) return { outcome: { rejected: { code: 'limit', message: 'too many' } } }
    policy.follows_disks = false
    return { outcome: { applied: {} } }
  }
  const data = {
    request: async (method: string, params: { command: Command }) => {
      if (method === 'state.get') return structuredClone(state)
      return method === 'propose' ? propose(params.command) : { sessions: [], disks }
    },
  } as unknown as DataPort
  const loops = new Loops(clock, createLog('error'))
  new ReconcileLoop(new ClusterPort(data, { clock, random: seededRandom(1) }), {
    clock,
    log: createLog('error'),
    limits: { joinsMax: groups, backoffMsMax: 0, rowsMax: groups },
    intervalMs: 1_000,
    spaces: async () => new Map(),
    storeStates: async () => new Map(),
    loops,
  })
  loops.wake()
  await clock.pass(10_000)
  loops.stop()
  return proposed
}

loop('postpones a split while the tables of a disk are full', async () => {
  assert.equal(await growing(true, 1e6), [])
})

loop('records an event only for an accepted command', async () => {
  assert.equal(await growing(true), ['grow_policy', 'record_event'])
  const refused = await growing(false)
  assert.not(refused.includes('record_event'))
  assert.ok(refused.length >= 9 && refused.length <= 10, `${refused.length} proposals`)
})

/** Sets up the leader of three peers, and records the time of each pass. */
function leading() {
  const clock = new SteppedClock(10)
  const { state } = placed([1, 2, 3])
  const sessions = [1, 2, 3].map(peer => ({ peer, state: 'live', left_ms: 900 }))
  const passes: number[] = []
  const data = {
    request: async (method: string) => {
      if (method === 'state.get') return state
      if (method === 'time.get') return { time_ms: clock.nowMs() }
      if (method === 'propose') return { outcome: { applied: {} } }
      passes.push(clock.nowMs())
      return { sessions }
    },
  } as unknown as DataPort
  const loops = new Loops(clock, createLog('error'))
  new ReconcileLoop(new ClusterPort(data, { clock, random: seededRandom(1) }), {
    clock,
    log: createLog('error'),
    limits: { joinsMax: 1, backoffMsMax: 0, rowsMax: 1 },
    intervalMs: 1_000,
    spaces: async () => new Map(),
    storeStates: async () => new Map(),
    loops,
  })
  return { clock, state, sessions, passes, loops }
}

loop('a leader polls rarely while all peers are up, and at every interval otherwise', async () => {
  const { clock, state, sessions, passes, loops } = leading()
  const passesIn = async (ms: number) => {
    const before = passes.length
    await clock.pass(ms)
    return passes.length - before
  }
  loops.wake()
  await clock.pass(3_000)
  assert.is(await passesIn(30_000), 3)
  state.peers_down = [{ peer: 3, since_ms: 1 }]
  loops.wake()
  await clock.pass(1_500)
  assert.is(await passesIn(10_000), 10, 'the peer may become overdue')
  state.peers_down = []
  await clock.pass(3_000)
  assert.is(await passesIn(30_000), 3)
  sessions[2]!.state = 'lapsed'
  loops.wake()
  assert.ok((await passesIn(2_500)) >= 2, 'a lapse needs a second pass')
  loops.stop()
})

loop.run()
