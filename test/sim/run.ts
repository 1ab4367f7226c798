// Runs one seed. In each round, faults begin and end, applications write, time passes and the actors send
// requests. Once the work has settled, a status of OK must mean that every promise holds. At the end the
// faults are repaired, and the operator follows the findings until there is none.

import { bugObservers } from '../../src/common/errors.ts'
import { brokenInvariants } from '../../src/common/invariant.ts'
import { activateMutant } from '../../src/common/mutants.ts'
import type { Command } from '../../src/data/command.ts'
import { Dice } from '../helpers/dice.ts'
import { followAdvice } from './actors/advice.ts'
import { Backups } from './actors/backups.ts'
import { Branches } from './actors/branches.ts'
import { Chores } from './actors/chores.ts'
import { Clones } from './actors/clones.ts'
import { Faults } from './actors/faults.ts'
import { Losses } from './actors/losses.ts'
import { Mirrors } from './actors/mirrors.ts'
import { Rebuild } from './actors/rebuild.ts'
import { Restores } from './actors/restores.ts'
import { Services } from './actors/services.ts'
import { Shares } from './actors/shares.ts'
import { Snapshots } from './actors/snapshots.ts'
import { Stage, type Workload } from './actors/stage.ts'
import { Tenant } from './actors/tenant.ts'
import { checkNoTaskLeft } from './checks/tasks.ts'
import { type Options, type Plan, planOf, type WorkloadName } from './plan.ts'
import type { Cluster } from './world/cluster.ts'
import { installSandbox } from './world/sandbox.ts'
import { stackOf, type Violation, World } from './world/world.ts'

/** The result of one seed. */
export interface Result {
  plan: Plan
  violation: Violation | null
  /** The number of accepted commands, by type. */
  commands: ReadonlyMap<Command['type'], number>
  /** How often the promises were checked, because a status was OK. */
  checks: number
  /** The simulated time. */
  elapsedMs: number
}

const workloadTypes: Record<WorkloadName, new (stage: Stage) => Workload> = {
  backups: Backups,
  snapshots: Snapshots,
  mirrors: Mirrors,
  shares: Shares,
  services: Services,
  rebuild: Rebuild,
  clones: Clones,
  branches: Branches,
  restores: Restores,
}
/** How often the operator follows the findings at the end. Locks can make that take several intervals. */
const adviceRoundsMax = 12
/** Longer than every backoff. */
const backoffMs = 11 * 60_000

/** Runs a seed. `trace` receives each line of its trace. Seeds must not run concurrently. */
export async function runSeed(
  seed: number,
  options: Options,
  trace: ((line: string) => void) | null = null,
): Promise<Result> {
  installSandbox()
  const plan = planOf(seed, options)
  const dice = new Dice(seed)
  const world = new World(dice.below(2 ** 32), plan.startMs, trace)
  const crash = (thrown: unknown) => world.fail('crash', stackOf(thrown))
  const run = new Run(new Stage(world, plan, dice))
  const broken = (error: unknown) => world.fail('invariant', (error as Error).stack!)
  const bug = (thrown: unknown) => {
    // A job that is stopped ends with this error, and discards it.
    if (thrown instanceof DOMException && thrown.name === 'AbortError') return
    world.fail('internal-error', stackOf(thrown))
  }
  // Most errors are expected ones, and a replay shows the stack of the others.
  const { stackTraceLimit } = Error
  if (!trace) Error.stackTraceLimit = 0
  activateMutant(options.mutant ?? null)
  brokenInvariants.subscribe(broken)
  bugObservers.add(bug)
  process.on('unhandledRejection', crash)
  world.outside.after(0, () => void run.play().then(() => world.scheduler.stop(), crash))
  await world.scheduler.run(crash)
  process.off('unhandledRejection', crash)
  bugObservers.delete(bug)
  brokenInvariants.unsubscribe(broken)
  activateMutant(null)
  Error.stackTraceLimit = stackTraceLimit
  const { violation, commands, nowMs } = world
  return { plan, violation, commands, checks: run.checks, elapsedMs: nowMs - plan.startMs }
}

/** Owns the actors of one seed. */
class Run {
  checks = 0
  readonly #stage: Stage
  readonly #workload: Workload
  readonly #faults: Faults
  readonly #tenant: Tenant | null
  readonly #chores: Chores | null
  readonly #losses: Losses | null

  constructor(stage: Stage) {
    this.#stage = stage
    this.#workload = new workloadTypes[stage.plan.workload](stage)
    this.#faults = new Faults(stage)
    this.#tenant = stage.has('tenant') ? new Tenant(stage, stage.world.clusters[0]!) : null
    this.#chores = stage.has('chores') ? new Chores(stage, stage.world.clusters[0]!) : null
    const makesCopies = ['backups', 'mirrors'].includes(stage.plan.workload)
    this.#losses = stage.has('losses') && makesCopies ? new Losses(stage) : null
  }

  async play(): Promise<void> {
    const { world, plan } = this.#stage
    await this.#workload.setUp()
    await this.#tenant?.setUp()
    await world.settle()
    for (let round = 1; round <= plan.rounds; round++) {
      world.trace('round', () => `${round}`)
      await this.#playRound()
    }
    world.trace('round', () => 'the faults end')
    this.#faults.repairAll()
    await world.settle()
    await this.#losses?.cleanUp()
    await this.#chores?.cleanUp()
    await this.#workload.drill?.()
    await this.#clearFindings()
  }

  async #playRound(): Promise<void> {
    const { world, dice, plan } = this.#stage
    await this.#faults.beginRound()
    this.#workload.beginRound()
    const strides = [0.02, 0.5, 1, 1, 1, 1, 1, 1, 1, dice.between(3, 20)]
    world.skip(Math.round((dice.pick(strides) + dice.below(100) / 5_000) * plan.periodMs))
    this.#losses?.beginRound()
    const others = [this.#tenant?.playRound(), this.#chores?.playRound()]
    for (let count = dice.pick([0, 0, 1, 1, 2]); count > 0; count--) {
      await world.outside.sleep(dice.pick([0, 200, 500, 2_000]) + dice.below(100))
      await dice.pick(this.#workload.actions())()
    }
    await Promise.all(others)
    await world.settle()
    const isAttentive = dice.chance(0.3)
    for (const cluster of world.clusters) {
      const findings = await this.#checkStatus(cluster)
      if (isAttentive && findings)
        await followAdvice(this.#stage, this.#remedies(), cluster, findings)
    }
  }

  #remedies() {
    return [...this.#workload.remedies(), ...(this.#tenant?.remedies() ?? [])]
  }

  /** Returns the findings of a cluster, or null without a status. If that is OK, it checks the promises. */
  async #checkStatus(cluster: Cluster) {
    const status = await this.#stage.status(cluster)
    if (!status) return null
    if (status.health !== 'ok') return status.reasons.filter(one => one.severity !== 'ok')
    this.checks++
    this.#workload.checkPromises(cluster)
    return []
  }

  async #clearFindings(): Promise<void> {
    const { world, plan } = this.#stage
    for (let round = 1; ; round++) {
      const left = []
      for (const cluster of world.clusters) {
        const findings = await this.#checkStatus(cluster)
        if (!findings)
          return world.fail('no-status', `${cluster.name} reports no status without a fault`)
        left.push(...findings)
        if (round < adviceRoundsMax)
          await followAdvice(this.#stage, this.#remedies(), cluster, findings)
      }
      if (left.length === 0) {
        for (const cluster of world.clusters) checkNoTaskLeft(world, cluster)
        return
      }
      if (round === adviceRoundsMax) {
        const { code, message, next } = left[0]!
        return world.fail('advice', `${code} outlasts its next step: ${message}; next: ${next}`)
      }
      world.skip(round < 4 ? backoffMs : Math.max(plan.periodMs, 2 * backoffMs))
      await world.settle()
    }
  }
}
