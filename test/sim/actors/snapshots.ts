// The operator of snapshots: schedules, locks, expiry, rollbacks and the recycle bin.
import { isActive, isRecycled, snapshotsOf, type VolumeRecord } from '../../../src/data/state.ts'
import { SnapshotChecker, type SnapshotPromises } from '../checks/snapshots.ts'
import type { Cluster } from '../world/cluster.ts'
import type { BoundCall, Remedy, Stage, Workload } from './stage.ts'

/** The workload `snapshots`. */
export class Snapshots implements Workload, SnapshotPromises {
  readonly everyMs: number
  readonly keepCount: number
  readonly owed = new Map<number, number>()
  readonly released: Set<number>
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #checker: SnapshotChecker
  readonly #isNamed: boolean
  #volume = 0
  #names = 0

  constructor(stage: Stage) {
    this.#stage = stage
    this.released = stage.released
    this.everyMs = stage.plan.periodMs
    this.keepCount = stage.dice.between(1, 3)
    this.#isNamed = stage.dice.chance(0.5)
    this.#cluster = stage.addCluster('a')
    this.#checker = new SnapshotChecker(stage.world, stage.ledger, this)
    this.#cluster.observers.push(commit => this.#checker.followCommit(commit))
  }

  setUp(): Promise<void> {
    return this.#create()
  }

  beginRound(): void {
    this.#stage.writeAll()
  }

  actions() {
    const volume = this.#cluster.state.volumes.find(one => one.id === this.#volume)
    if (volume && isRecycled(volume)) {
      const params = { name: volume.name }
      const restore = async () => {
        if ((await this.#call('volume.restore', { params })).reply) await this.#schedule(volume.id)
      }
      return [restore, () => this.#call('volume.purge', { params }), async () => undefined]
    }
    if (!volume || !isActive(volume)) return [() => this.#create()]
    const snapshot = this.#stage.dice.pick(snapshotsOf(volume))
    const name = `${volume.name}@${snapshot?.name}`
    const deleteSnapshot = () => {
      if (snapshot) this.released.add(snapshot.id)
      // The interval of a deleted snapshot gets no other.
      if (this.owed.has(volume.id)) this.owed.set(volume.id, this.#stage.world.nowMs)
      return this.#call('snapshot.delete', { body: { snapshots: [name] } })
    }
    return [
      () => this.#take(volume),
      () => this.#take(volume),
      deleteSnapshot,
      () => this.#call('snapshot.rollback', { params: { name }, body: {} }),
      () => this.#delete(volume),
    ]
  }

  remedies(): Remedy[] {
    // Only the tenant removes a label. The operator's own volumes stay owed their snapshots.
    const release = (_: Cluster, name: string) =>
      this.#call('named_schedule.release', { body: { volumes: [name] } })
    return [[/shoal schedule release ([\w~-]+)/, release]]
  }

  checkPromises(cluster: Cluster): void {
    this.#checker.checkPromises(cluster)
  }

  readonly #call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)

  async #create(): Promise<void> {
    const id = await this.#stage.createVolume(this.#cluster, `db-${++this.#names}`, {
      protect: 'yes',
    })
    if (id === undefined) return
    this.#volume = id
    await this.#schedule(id)
  }

  async #schedule(id: number): Promise<void> {
    const { dice, world } = this.#stage
    const every_ms = this.everyMs
    const keep = [{ period_ms: every_ms, count: this.keepCount }]
    const body = { every_ms, keep, lock_ms: dice.chance(0.3) ? 2 * every_ms : null }
    const { name } = this.#cluster.state.volumes.find(one => one.id === id)!
    const { outcome } = await (this.#isNamed
      ? this.#call('named_schedule.set', { body: { ...body, name: 'all', labels: ['protect'] } })
      : this.#call('schedule.add', { params: { name }, body: { ...body, replace: true } }))
    if (outcome === 'done') this.owed.set(id, world.nowMs)
  }

  #take({ name }: VolumeRecord) {
    const { dice } = this.#stage
    const lock_ms = dice.chance(0.5) ? dice.between(1, 2) * this.everyMs : null
    const keep_ms = dice.chance(0.7) ? dice.between(2, 3) * this.everyMs : null
    const snapshots = [`${name}@manual-${++this.#names}`]
    return this.#call('snapshot.create', { body: { snapshots, lock_ms, keep_ms } })
  }

  async #delete({ id, name }: VolumeRecord): Promise<void> {
    const query = { purge: this.#stage.dice.chance(0.2) }
    const { outcome } = await this.#call('volume.delete', { params: { name }, query })
    if (outcome !== 'refused') this.owed.delete(id)
  }
}
