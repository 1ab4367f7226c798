// The operators of two clusters with one mirror between them. They switch over, force promotions, let a
// side yield, pause, and roll back, without regard for what the mirror is doing.
import { snapshotsOf } from '../../../src/data/state.ts'
import { MirrorChecker } from '../checks/mirrors.ts'
import type { Cluster } from '../world/cluster.ts'
import type { Remedy, Stage, Workload } from './stage.ts'

const params = { name: 'm' }
const tokenLifeMs = 3_650 * 86_400_000

/** The workload `mirrors`. */
export class Mirrors implements Workload {
  readonly #stage: Stage
  readonly #sides: [Cluster, Cluster]
  readonly #checker: MirrorChecker

  constructor(stage: Stage) {
    this.#stage = stage
    this.#sides = [stage.addCluster('a', true), stage.addCluster('b', true)]
    this.#checker = new MirrorChecker(stage.world, stage.ledger, this.#sides, stage.plan.periodMs)
    for (const side of this.#sides)
      side.observers.push(commit => this.#checker.followCommit(side, commit))
  }

  async setUp(): Promise<void> {
    const stage = this.#stage
    const [first] = this.#sides
    await this.#addRemote(first)
    const volumes = stage.dice.chance(0.2) ? ['db', 'log'] : ['db']
    for (const name of volumes) await stage.createVolume(first, name)
    const body = { ...params, volumes, remote: 'b', every_ms: stage.plan.periodMs }
    await stage.require(first, 'mirror.create', { body })
    const keep = [{ period_ms: body.every_ms, count: 3 }]
    await stage.world.settle()
    await stage.require(this.#otherThan(first), 'mirror.set', { params, body: { keep } })
    await stage.require(this.#otherThan(first), 'named_schedule.release', { body: { volumes } })
    this.#checker.keepCounts.set(this.#otherThan(first), 3)
  }

  beginRound(): void {
    this.#stage.writeAll()
  }

  actions() {
    const stage = this.#stage
    const { dice } = stage
    const any = dice.pick(this.#sides)
    const primary = [any, ...this.#sides].find(one => roleOf(one) === 'primary') ?? any
    const other = this.#otherThan(primary)
    const promote = (side: Cluster, force: boolean) =>
      stage.call(side, 'mirror.promote', { params, body: { force } })
    const switchOver = async () => {
      await stage.call(primary, 'mirror.demote', { params })
      await stage.world.outside.sleep(dice.pick([100, 1_500, 5_000]))
      await promote(other, false)
    }
    return [
      switchOver,
      switchOver,
      () => promote(any, false),
      () => promote(other, true),
      () => promote(other, true),
      () => stage.call(any, 'mirror.resync', { params }),
      () => stage.call(primary, 'mirror.sync', { params }),
      () => stage.call(primary, 'mirror.new_point', { params }),
      () => stage.call(any, dice.pick(['mirror.pause', 'mirror.resume'] as const), { params }),
      () => this.#setRetention(any),
      () => this.#rollBack(primary),
      ...(stage.has('careless') ? [() => this.#slowDown(primary)] : []),
    ]
  }

  remedies(): Remedy[] {
    const stage = this.#stage
    const resync = async (side: Cluster) => {
      // The side that was promoted last keeps its changes.
      const termOf = (one: Cluster) => one.state.sites.mirrors[0]!.state.term
      const other = this.#otherThan(side)
      if (this.#sides.some(one => roleOf(one) === 'secondary' || roleOf(one) === 'yielding')) return
      await stage.call(termOf(side) > termOf(other) ? other : side, 'mirror.resync', { params })
    }
    const resume = (side: Cluster, there?: string) =>
      stage.call(there ? this.#otherThan(side) : side, 'mirror.resume', { params })
    const promote = async (side: Cluster) => {
      if (this.#otherThan(side).state.sites.mirrors[0]?.settings.is_paused)
        await resume(side, 'there')
      if (this.#sides.every(one => roleOf(one) === 'secondary'))
        await stage.call(side, 'mirror.promote', { params, body: { force: true } })
    }
    return [
      [/shoal mirror promote m --force/, promote],
      [/mirror it as often as before/, side => this.#setInterval(side, 1)],
      [/to apply it now: shoal schedule release (\w+)/, (side, name) => this.#release(side, name)],
      [/shoal remote add/, side => this.#addRemote(side)],
      [/shoal mirror demote \S+ --force/, resync],
      [/(there: )?shoal mirror set \S+ --no-pause/, resume],
    ]
  }

  checkPromises(cluster: Cluster): void {
    this.#checker.checkPromises(cluster)
  }

  #otherThan(side: Cluster): Cluster {
    return this.#sides.find(one => one !== side)!
  }

  async #addRemote(side: Cluster): Promise<void> {
    const stage = this.#stage
    const other = this.#otherThan(side)
    const taken = other.state.api_tokens.map(one => one.name)
    let number = taken.length
    while (taken.includes(`mirror-${number}`)) number++
    const name = `mirror-${number}`
    const body = { name, role: 'mirror', ttl_ms: tokenLifeMs } as const
    const token = (await stage.call(other, 'token.create', { body })).reply?.token
    const urls = other.peers.map(peer => `https://${peer.name}:8440`)
    if (token)
      await stage.call(side, 'remote.add', {
        body: { name: other.name, urls, token, replace: true },
      })
  }

  async #setRetention(side: Cluster): Promise<void> {
    const { dice, plan } = this.#stage
    const { keepCounts } = this.#checker
    const count = dice.between(1, 3)
    const body = { keep: [{ period_ms: plan.periodMs, count }], auto_yield: dice.chance(0.7) }
    keepCounts.set(side, Math.min(count, keepCounts.get(side) ?? 0))
    await this.#stage.call(side, 'mirror.set', { params, body })
  }

  #setInterval(side: Cluster, periods: number) {
    const body = { every_ms: periods * this.#stage.plan.periodMs }
    return this.#stage.call(side, 'mirror.set', { params, body })
  }

  /** Sets a longer interval, and does not accept the loss. */
  async #slowDown(side: Cluster): Promise<void> {
    if (roleOf(side) !== 'primary') return
    this.#checker.keepCounts.delete(side)
    await this.#setInterval(side, 30)
  }

  /** Accepts a shorter retention, but no longer interval. */
  async #release(side: Cluster, volume: string): Promise<void> {
    if ((await this.#setInterval(side, 1)).outcome === 'done')
      await this.#stage.call(side, 'named_schedule.release', { body: { volumes: [volume] } })
  }

  async #rollBack(side: Cluster): Promise<void> {
    const volume = side.state.volumes[0]!
    const name = `${volume.name}@${this.#stage.dice.pick(snapshotsOf(volume))?.name}`
    await this.#stage.call(side, 'snapshot.rollback', { params: { name }, body: {} })
  }
}

function roleOf(side: Cluster) {
  return side.state.sites.mirrors[0]!.state.role
}
