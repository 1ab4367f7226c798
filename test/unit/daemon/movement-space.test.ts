// Runs the reconciler against a model of the data plane in which every copy completes at once and
// the disks report their usage late.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { ReconcileLoop } from '../../../src/daemon/reconcile/loop.ts'
import { tableLimits } from '../../../src/daemon/reconcile/tables.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { Command } from '../../../src/data/command.ts'
import type { ClusterState, PgRecord } from '../../../src/data/state.ts'
import { movementBudget } from '../../../src/services/cluster/capacity/movement-budget.ts'
import { Movement } from '../../../src/services/cluster/tasks/movement.ts'
import { addDisk, addPeer, makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'
import { decide, limits } from '../../helpers/fixtures/reconcile-fixture.ts'
import { capacityBytes, filledTo, placedCluster } from '../../helpers/fixtures/space-fixture.ts'
import { statusOf } from '../../helpers/fixtures/status-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const space = suite('data movement that does not fit')
const reportEveryMs = 3_000

class Model {
  readonly state: ClusterState
  /** The fraction of a disk that one replica takes. */
  replicaFill: number
  /** Other data on each disk, by ID, as a fraction of the disk. */
  readonly otherFill = new Map<number, number>()
  readonly #clock = new SteppedClock(100)
  readonly #cluster: ClusterPort
  #reported = filledTo()

  /** Three peers whose disks are filled to about `fill`. */
  constructor(copies: number, fill: number) {
    this.state = placedCluster(3, copies)
    this.replicaFill = fill / ((64 * copies) / 3)
    const request = async (method: string, params: { command: Command }) => {
      if (method === 'state.get') return structuredClone(this.state)
      if (method !== 'propose') return { sessions: [] }
      this.#apply(params.command)
      return { outcome: { applied: {} } }
    }
    const clock = this.#clock
    const data = { request } as unknown as DataPort
    this.#cluster = new ClusterPort(data, { clock, random: seededRandom(1) })
    const loops = new Loops(clock, createLog('error'))
    new ReconcileLoop(this.#cluster, {
      clock,
      log: createLog('error'),
      limits: { ...tableLimits, joinsMax: 64, backoffMsMax: 0 },
      intervalMs: 1_000,
      spaces: async () => this.#reported,
      storeStates: async () => new Map(),
      loops,
    })
    loops.wake()
  }

  get pgs(): PgRecord[] {
    return this.state.policies[0]!.pgs
  }

  fills(): number[] {
    return this.state.disks.map(({ id }) => {
      const replicas = this.pgs.filter(pg => pg.in_sync.includes(id)).length
      return replicas * this.replicaFill + (this.otherFill.get(id) ?? 0)
    })
  }

  /** Runs until movement has ended, and returns the tasks. The loop receives no wake-up. */
  async settle() {
    for (let i = 0; i < 16; i++) {
      this.#reported = filledTo(...this.fills())
      await this.#clock.pass(reportEveryMs)
    }
    return new Movement(this.#cluster, async () => this.#reported, this.#clock).tasks()
  }

  #apply(command: Command): void {
    this.state.index++
    if (command.type === 'set_pg_table') {
      for (const row of command.changes) {
        const pg = this.pgs[row.index]!
        pg.members = [...row.members, ...row.leaving]
        this.#setInSync(pg, pg.in_sync)
      }
    } else if (command.type === 'pg_join') {
      for (const { pg: id, disk } of command.items) {
        const pg = this.pgs[id.index]!
        this.#setInSync(pg, [...pg.in_sync, disk])
      }
    }
  }

  #setInSync(pg: PgRecord, inSync: number[]): void {
    pg.epoch++
    pg.in_sync = pg.members.filter(disk => inSync.includes(disk))
    pg.out = pg.members
      .filter(disk => !inSync.includes(disk))
      .map(disk => pg.out.find(one => one.disk === disk) ?? { disk, out_at: 0, full: true })
  }
}

function evict(state: ClusterState, disk: number): void {
  for (const pg of state.policies[0]!.pgs.filter(one => one.members.includes(disk))) {
    pg.in_sync = pg.in_sync.filter(one => one !== disk)
    pg.out = [{ disk, out_at: 1, full: false }]
  }
}

function loseThirdPeer(state: ClusterState): void {
  state.peers[2]!.state = 'down'
  state.disks[2]!.state = 'out'
  evict(state, 3)
}

const cases: [string, (model: Model) => void, string[]][] = [
  ['a rebuild', ({ state }) => loseThirdPeer(state), ['rebuild']],
  [
    'a drain',
    ({ state }) => {
      state.disks[2]!.state = 'draining'
    },
    ['rebalance', 'drain'],
  ],
  [
    'an added replica',
    ({ state }) => {
      state.policies[0]!.redundancy = { replicas: { copies: 3 } }
    },
    ['rebuild'],
  ],
  [
    'a rebalance',
    ({ state }) => {
      state.disks[0]!.weight = 100
    },
    ['rebalance'],
  ],
]

for (const [name, change, kinds] of cases) {
  space(`${name} stops at the threshold, and continues when data is deleted`, async () => {
    const model = new Model(2, 0.7)
    change(model)
    const stopped = await model.settle()
    const fullest = Math.max(...model.fills())
    assert.ok(fullest > 0.88 && fullest <= 0.9, `${model.fills()}`)
    assert.equal(
      stopped.map(task => [task.kind, task.state]),
      kinds.map(kind => [kind, 'no_space']),
    )
    model.replicaFill /= 2
    assert.equal(
      (await model.settle()).filter(task => task.state !== 'done'),
      [],
    )
  })
}

space('status says that a rebuild does not fit, and does not advise to wait', async () => {
  const model = new Model(2, 0.7)
  loseThirdPeer(model.state)
  const movement = await model.settle()
  const { reasons } = statusOf(state => Object.assign(state, model.state), { movement })
  const reason = (code: string) => reasons.find(one => one.code === code)!
  assert.match(reason('movement_no_space').message, /\d+ replicas .* disks 1, 2 beyond 90 %$/)
  assert.match(reason('degraded').next, 'add disks')
})

space('a rebuild counts the whole reservation of a thick volume beside empty thin ones', () => {
  const state = placedCluster(3, 2)
  const thick = { ...state.volumes[0]!, size_bytes: capacityBytes, is_thick: true }
  state.policies.push({ ...structuredClone(state.policies[0]!), id: 2, name: 'thin' })
  state.volumes = [thick, { ...makeVolume(2, 'empty', 2), size_bytes: 2 ** 40, pg_count: 64 }]
  // Each disk reserves two thirds of the volume, and has no room for the last third.
  const { room, bytesOf } = movementBudget(state, filledTo(0.69, 0.69, 0.69))
  assert.ok(bytesOf(1) >= capacityBytes / 64, `a replica has ${bytesOf(1)} bytes`)
  assert.ok(room.get(1)! < (64 / 3) * bytesOf(1))
  assert.ok(bytesOf(2) < bytesOf(1) / 50)
})

space('a disk that is almost full still catches up', async () => {
  const model = new Model(3, 0.97)
  evict(model.state, 3)
  model.otherFill.set(3, 0.97)
  await model.settle()
  assert.ok(model.pgs.every(pg => pg.in_sync.length === 3))
})

space('full disks are relieved by a new one', async () => {
  const model = new Model(2, 0.97)
  addDisk(model.state, addPeer(model.state, 'p4'))
  assert.equal(await model.settle(), [])
  assert.ok(Math.max(...model.fills()) < 0.75)
})

space('copies that were assigned are suspended when clients fill the disk, but no resync', () => {
  const state = placedCluster(3, 3)
  const [running, queued, resync] = state.policies[0]!.pgs as [PgRecord, PgRecord, PgRecord]
  for (const pg of [running, queued, resync]) {
    pg.in_sync = pg.in_sync.filter(disk => disk !== 3)
    pg.out = [
      pg === resync ? { disk: 3, out_at: 1, full: false } : { disk: 3, out_at: 0, full: true },
    ]
  }
  running.joining = { disk: 3, join_at: 1 }
  const steps = (fill: number) => {
    const { suspended } = movementBudget(state, filledTo(0.5, 0.5, fill))
    return decide({ state, sessions: [], suspended }, { ...limits, joinsMax: 9 }).map(command => {
      if (command.type === 'pg_join') return `join ${command.items.map(item => item.pg.index)}`
      return command.type === 'pg_cancel_join' ? `cancel ${command.pg.index}` : command.type
    })
  }
  assert.equal(steps(0.93), ['join 1,2'])
  assert.equal(steps(0.945), ['cancel 0', 'join 2'])
  const { room } = movementBudget(state, filledTo(0.5, 0.5, 0.5))
  assert.ok(room.get(1)! - room.get(3)! > capacityBytes / 64, 'both new replicas reserve space')
})

space.run()
