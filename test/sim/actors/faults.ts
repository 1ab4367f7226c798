// Injects the faults, and repairs them. A fault begins at a random step of the round's work, so it hits
// the gaps between two commits or two requests. It ends after some seconds, or after some rounds.

import { leaseMs } from '../../../src/services/tasks/leases.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { Dice } from '../../helpers/dice.ts'
import type { BucketFault } from '../world/bucket.ts'
import type { Cluster } from '../world/cluster.ts'
import type { Peer } from '../world/peer.ts'
import type { Stage } from './stage.ts'

/** A fault. `set` begins it with true, and ends it with false. */
interface Fault {
  name: string
  set: (isActive: boolean) => void
}

const bucketFaults: BucketFault[] = ['slow', 'down', 'full', 'unreliable', 'no_deletes']
const dayMs = 86_400_000

/** Owns the faults that have begun and not ended. */
export class Faults {
  readonly #stage: Stage
  readonly #dice: Dice
  /** Draws the hangs, so that the recorded seeds keep their other faults. */
  readonly #hangDice: Dice
  /** The number of rounds that each fault still lasts. */
  readonly #active = new Map<Fault, number>()

  constructor(stage: Stage) {
    this.#stage = stage
    this.#dice = stage.dice.fork()
    this.#hangDice = new Dice(stage.plan.startMs % 2 ** 32)
  }

  async beginRound(): Promise<void> {
    const [stage, dice] = [this.#stage, this.#dice]
    for (const [fault, rounds] of this.#active)
      if (rounds <= 1) this.#end(fault)
      else this.#active.set(fault, rounds - 1)
    const cluster = dice.pick(stage.world.clusters)
    if (stage.has('clocks') && dice.chance(0.3)) await this.#missetTime(cluster)
    if (stage.has('clocks') && dice.chance(0.2)) this.#plan(this.#clockFault(cluster))
    for (let count = stage.has('faults') ? dice.pick([0, 1, 1, 2]) : 0; count > 0; count--)
      this.#plan(dice.pick(this.#faultsOf(dice.pick(stage.world.clusters))))
    // The workloads without an interval have no jobs.
    if (stage.has('faults') && stage.plan.periodMs > 0 && this.#hangDice.chance(0.1))
      this.#planHang()
  }

  /** Stops a control process until its lease has lapsed, and then lets it continue its old work. */
  #planHang(): void {
    const { world } = this.#stage
    const dice = this.#hangDice
    const peer = dice.pick(dice.pick(world.clusters).peers)
    const set = (isActive: boolean) => peer.control?.setPaused(isActive)
    const fault = { name: `the control process of ${peer.name} hangs`, set }
    const hangMs = leaseMs + dice.pick([5_000, 8_000, 20_000])
    world.afterSteps(1 + dice.below(dice.pick([15, 50])), () => {
      this.#begin(fault, 0)
      this.#endAfter(fault, hangMs)
    })
  }

  repairAll(): void {
    for (const fault of this.#active.keys()) this.#end(fault)
  }

  #plan(fault: Fault): void {
    const { world } = this.#stage
    const dice = this.#dice
    const [step, rounds] = [1 + dice.below(dice.pick([3, 15, 50])), dice.pick([0, 0, 0, 1, 3])]
    const briefMs = dice.pick([50, 1_000, 8_000])
    world.afterSteps(step, () => {
      this.#begin(fault, rounds)
      if (rounds === 0) this.#endAfter(fault, briefMs)
    })
  }

  #begin(fault: Fault, rounds: number): void {
    this.#stage.world.trace('fault', () => `begins: ${fault.name}`)
    this.#active.set(fault, rounds)
    fault.set(true)
  }

  #endAfter(fault: Fault, ms: number): void {
    const { world } = this.#stage
    world.step(ms)
    world.outside.after(ms, () => this.#end(fault))
  }

  #end(fault: Fault): void {
    if (!this.#active.delete(fault)) return
    this.#stage.world.trace('fault', () => `ends: ${fault.name}`)
    fault.set(false)
  }

  #faultsOf(cluster: Cluster): Fault[] {
    const { world } = this.#stage
    const [peer, kind] = [this.#dice.pick(cluster.peers), this.#dice.pick(bucketFaults)]
    const { name } = cluster
    const kill = (peers: Peer[]) => (isActive: boolean) => {
      for (const one of peers) isActive ? one.kill() : one.start()
    }
    const cutPower = (peers: Peer[]) => (isActive: boolean) => {
      for (const one of peers) one.setPowered(!isActive)
    }
    const setting = <T extends object>(
      text: string,
      owner: T,
      faulty: Partial<T>,
      usual: Partial<T>,
    ) => ({
      name: text,
      set: (isActive: boolean) => void Object.assign(owner, isActive ? faulty : usual),
    })
    const outside = [
      ...[...world.buckets.values()]
        .filter(one => one.observers.length > 0)
        .map(one =>
          setting(`bucket ${one.name} is ${kind}`, one, { fault: kind }, { fault: null }),
        ),
      ...sharesOf(cluster.state).map(() =>
        setting(
          `the file server of ${peer.name} exits`,
          peer.shares,
          { isBroken: true },
          { isBroken: false },
        ),
      ),
      ...world.clusters
        .slice(1)
        .flatMap(() => [
          setting('the link is down', world, { isLinkUp: false }, { isLinkUp: true }),
          setting(
            'the link resets streams',
            world,
            { streamResetRate: 0.3 },
            { streamResetRate: 0 },
          ),
        ]),
    ]
    const stall: Fault = {
      name: `the heads of ${name} cut no snapshots`,
      set: isActive => cluster.heads.stallCuts(isActive),
    }
    return [
      ...(this.#stage.plan.workload === 'shares' ? [stall] : []),
      { name: `the control process of ${peer.name} is killed`, set: kill([peer]) },
      { name: `all control processes of ${name} are killed`, set: kill(cluster.peers) },
      { name: `${peer.name} has no power`, set: cutPower([peer]) },
      { name: `${name} has no power`, set: cutPower(cluster.peers) },
      { name: `${peer.name} is isolated`, set: isActive => peer.setIsolated(isActive) },
      { name: `the leader of ${name} steps down`, set: isActive => isActive && cluster.elect() },
      setting(`${name} loses replies`, cluster, { lossRate: 0.3 }, { lossRate: 0 }),
      setting(`the followers of ${name} lag`, cluster, { lagMsMax: 1_500 }, { lagMsMax: 4 }),
      setting(`the volumes of ${name} are slow`, cluster, { ioMsMax: 2_500 }, { ioMsMax: 10 }),
      ...outside,
      ...outside,
      ...outside,
    ]
  }

  #errorMs(): number {
    return this.#dice.pick([-1, 1]) * this.#dice.pick([0.01, 2, 40, 400]) * dayMs
  }

  #clockFault(cluster: Cluster): Fault {
    const peers = cluster.peers.slice(this.#dice.below(3))
    const errorMs = this.#errorMs()
    const name = `the clocks of ${peers.map(one => one.name)} are off by ${errorMs / dayMs} days`
    return { name, set: isActive => setClocks(cluster, peers, isActive ? errorMs : 0) }
  }

  /** All clocks are wrong for a moment, and the operator believes them. The cluster time stays wrong. */
  async #missetTime(cluster: Cluster): Promise<void> {
    const errorMs = this.#errorMs()
    if (this.#active.size > 0 || cluster.time.errorMs !== 0) return
    this.#stage.world.trace('fault', () => `the time is set wrong by ${errorMs / dayMs} days`)
    setClocks(cluster, cluster.peers, errorMs)
    await this.#stage.call(cluster, 'time.step', { body: { mode: 'correct', by_ms: errorMs } })
    setClocks(cluster, cluster.peers, 0)
  }
}

function setClocks(cluster: Cluster, peers: Peer[], errorMs: number): void {
  for (const peer of peers) peer.setClock(errorMs)
  cluster.time.review()
}
