// The operator of a database with two volumes, and its developers. They make clones that expire or that a
// schedule resets, use them, and snapshot, lock and reset them. At the end, a service's clone is reset.
import {
  isActive,
  isAttached,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../../src/data/state.ts'
import { workloadsOf } from '../../../src/state/exports/workloads.ts'
import {
  BranchChecker,
  type BranchPromises,
  branchLabel,
  developerPrefix,
} from '../checks/branches.ts'
import type { Cluster } from '../world/cluster.ts'
import type { BoundCall, Remedy, Stage, Workload } from './stage.ts'

const sources = ['data', 'wal']
/** Longer than the time for which an expired clone stays after its use, and than a reset's wait for a snapshot. */
const graceMs = 11 * 60_000
/** The limit of an orderly stop, the longest backoff after a failure, and the wait after a fence. */
const restartMs = 450_000

/** The workload `branches`. */
export class Branches implements Workload, BranchPromises {
  readonly everyMs: number
  readonly requested = new Set<number>()
  readonly released: Set<number>
  withdrawnMs = Infinity
  readonly #stage: Stage
  readonly #cluster: Cluster
  readonly #checker: BranchChecker
  #token = ''
  #names = 0

  constructor(stage: Stage) {
    this.#stage = stage
    this.released = stage.released
    this.everyMs = stage.plan.periodMs
    this.#cluster = stage.addCluster('a')
    this.#checker = new BranchChecker(stage.world, stage.ledger, this.#cluster, this)
    this.#cluster.observers.push(commit => this.#checker.followCommit(commit))
  }

  async setUp(): Promise<void> {
    const [stage, cluster, every_ms] = [this.#stage, this.#cluster, this.everyMs]
    for (const name of sources) await stage.createVolume(cluster, name, { shop: 'yes' })
    const keep = [{ period_ms: every_ms, count: 2 }]
    await stage.require(cluster, 'named_schedule.set', {
      body: { name: 'night', labels: ['shop'], group: true, every_ms, keep },
    })
    await stage.require(cluster, 'named_schedule.set', {
      body: { name: 'refresh', labels: [branchLabel], reset: true, every_ms },
    })
    await stage.require(cluster, 'project.create', {
      body: { name: 'dev', prefix: developerPrefix, images: sources },
    })
    const ttl_ms = 3_650 * 86_400_000
    const body = { name: 'developer', role: 'operator', project: 'dev', ttl_ms } as const
    this.#token = (await stage.require(cluster, 'token.create', { body })).token
    await stage.world.settle()
    for (let count = 0; count < 3; count++) await this.#clone()
  }

  beginRound(): void {
    this.#stage.writeAll()
  }

  actions() {
    const { dice } = this.#stage
    const clones = this.#clones()
    const clone = dice.pick(clones)
    if (!clone) return [() => this.#clone()]
    const params = { name: clone.name }
    const snapshot = dice.pick(snapshotsOf(clone))
    return [
      () => this.#clone(),
      () => this.#reset(clones.filter(one => one === clone || dice.chance(0.4))),
      () => this.#call('volume.set', { params, body: { keep_ms: this.#drawTime(0.7) } }),
      () => this.#call('volume.set', { params, body: { protect: !clone.protected } }),
      async () => this.#setUsed(clone, !isAttached(clone)),
      () => (snapshot ? this.#edit(clone, snapshot) : this.#take(clone)),
      () => (snapshot ? this.#edit(clone, snapshot) : this.#take(clone)),
      () => this.#switchGrant(),
    ]
  }

  remedies(): Remedy[] {
    // Only the tenant of the feature `tenant` removes a label.
    const release = (_: Cluster, name: string) =>
      this.#call('named_schedule.release', { body: { volumes: [name] } })
    return [[/shoal schedule release ([\w~-]+)/, release]]
  }

  /** The expiry and the resets owe nothing at a particular moment, so `drill` gives them their time. */
  checkPromises(): void {}

  async drill(): Promise<void> {
    const { world, dice } = this.#stage
    for (const clone of this.#clones()) this.#setUsed(clone, false)
    // Wrong clocks have suspended every expiry, until the operator corrects the time.
    if (this.#cluster.state.clock.suspended_ms !== null) return
    const fresh = await this.#cloneData('fresh', { [branchLabel]: 'yes' })
    for (const ms of [this.everyMs, graceMs, graceMs]) await world.pass(ms)
    if (this.#cluster.state.clock.suspended_ms !== null) return
    this.#checker.checkNoneIsOverdue(graceMs)
    this.#checker.checkIsFresh(fresh.id)
    if (dice.chance(0.3)) await this.#resetService()
  }

  readonly #call: BoundCall = (name, input) => this.#stage.call(this.#cluster, name, input)

  #clones(): VolumeRecord[] {
    return this.#cluster.state.volumes.filter(one => isActive(one) && one.parent)
  }

  #drawTime(chance: number): number | null {
    const { dice } = this.#stage
    return dice.chance(chance) ? dice.between(1, 3) * this.everyMs : null
  }

  #clone() {
    const { dice, world } = this.#stage
    const isDeveloper = dice.chance(0.5)
    const keep_ms = this.#drawTime(0.5)
    const body = {
      names: [`${isDeveloper ? developerPrefix : 'test-'}${++this.#names}`],
      labels: { [dice.chance(0.6) ? branchLabel : 'other']: 'yes' },
      at_ms: world.nowMs + 1_000,
      ...(keep_ms !== null && { keep_ms }),
    }
    const input = { params: { name: dice.pick(sources) }, body }
    return this.#stage.call(
      this.#cluster,
      'volume.clone_current',
      input,
      isDeveloper ? this.#token : null,
    )
  }

  /** Returns a clone of `data` that has been written to. */
  async #cloneData(name: string, labels: Record<string, string>): Promise<VolumeRecord> {
    const body = { names: [name], labels, at_ms: this.#cluster.state.time_ms + this.everyMs }
    await this.#stage.require(this.#cluster, 'volume.clone_current', {
      params: { name: 'data' },
      body,
    })
    const clone = this.#clones().find(one => one.name === name)!
    this.#cluster.storage.write(clone, 0, -1)
    return clone
  }

  /** Each owner resets its own clones, because the operator may give a developer any snapshot. */
  async #reset(all: readonly VolumeRecord[]): Promise<void> {
    const isOfDeveloper = (one: VolumeRecord) => one.name.startsWith(developerPrefix)
    const isDeveloper = isOfDeveloper(all[0]!)
    const clones = all.filter(one => isOfDeveloper(one) === isDeveloper)
    const delete_snapshots = this.#stage.dice.chance(0.3)
    for (const { id } of clones) this.requested.add(id)
    if (delete_snapshots) for (const { id } of clones.flatMap(snapshotsOf)) this.released.add(id)
    const body = { volumes: clones.map(one => one.name), delete_snapshots }
    await this.#stage.call(
      this.#cluster,
      'volume.reset',
      { body },
      isDeveloper ? this.#token : null,
    )
    this.requested.clear()
  }

  #setUsed({ id: volume, attachments }: VolumeRecord, isUsed: boolean): void {
    const cluster = this.#cluster
    if (!cluster.leader) return
    for (const { peer, generation } of attachments)
      cluster.commit({ type: 'detach', volume, peer, generation }, 'client')
    const options = { via: 'ublk', read_only: false, queues: 1, takeover: null } as const
    if (isUsed)
      cluster.commit({ type: 'attach', volume, peer: cluster.leader.id, ...options }, 'client')
  }

  #take({ name }: VolumeRecord) {
    const snapshots = [`${name}@manual-${++this.#names}`]
    const body = { snapshots, lock_ms: this.#drawTime(0.3), keep_ms: null }
    return this.#call('snapshot.create', { body })
  }

  #edit(clone: VolumeRecord, snapshot: SnapshotRecord) {
    const { dice } = this.#stage
    const name = `${clone.name}@${snapshot.name}`
    const snapshots = [name]
    const remove = () => {
      this.released.add(snapshot.id)
      return this.#call('snapshot.delete', { body: { snapshots } })
    }
    const renaming = { params: { name }, body: { name: `kept-${++this.#names}` } }
    return dice.pick<() => Promise<unknown>>([
      () => this.#call('snapshot.set', { body: { snapshots, lock_ms: this.#drawTime(1)! } }),
      () => this.#call('snapshot.set', { body: { snapshots, keep_ms: this.#drawTime(0.8) } }),
      () => this.#call('snapshot.rename', renaming),
      remove,
    ])()
  }

  async #switchGrant(): Promise<void> {
    const images = this.withdrawnMs === Infinity ? [] : sources
    this.withdrawnMs = Infinity
    const { outcome } = await this.#call('project.set', {
      params: { name: 'dev' },
      body: { images },
    })
    if (outcome === 'done' && images.length === 0) this.withdrawnMs = this.#stage.world.nowMs
  }

  /** A control process is killed at some step. The service must run again, with or without the reset. */
  async #resetService(): Promise<void> {
    const { world, dice } = this.#stage
    const cluster = this.#cluster
    const { id, name } = await this.#cloneData('staging', {})
    const body = { name, kind: 'unit' as const, target: 'db.service', volumes: [name] }
    await this.#stage.require(cluster, 'service.create', { body })
    const victim = dice.pick(cluster.peers)
    const restart = () => {
      world.trace('fault', () => `the control process of ${victim.name} restarts`)
      victim.kill()
      victim.start()
    }
    if (this.#stage.has('faults')) world.afterSteps(1 + dice.below(12), restart)
    this.requested.add(id)
    const { outcome } = await this.#call('volume.reset', { body: { volumes: [name] } })
    const isRunning = () =>
      workloadsOf(cluster.state)[0]!.settings.is_enabled &&
      cluster.peers.some(one => one.unit.isAlive)
    for (const endMs = world.nowMs + restartMs; !isRunning() && world.nowMs < endMs;)
      await world.outside.sleep(500)
    if (!isRunning()) world.fail('service-owed', `${name} does not run after its reset`)
    if (outcome === 'done') this.#checker.checkIsFresh(id)
    await this.#call('service.delete', { params: { name } })
  }
}
