// Runs the schedules that reset clones. It runs on the leader, and commits a run together with its record,
// so that no change of the leader resets a clone twice.

import { nextPeriodMs } from '../../common/calendar.ts'
import type { Clock } from '../../common/clock.ts'
import { isOutage, ShoalError } from '../../common/errors.ts'
import type { Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import { type ResetSchedule, resetSchedules } from '../../state/schedules/resets.ts'
import {
  awaitsSnapshot,
  isAhead,
  isDue,
  type Run,
  recordRun,
  runWrites,
  type Skip,
  unitsOf,
} from './scheduled-resets.ts'

const passGapMs = { min: 1_000, max: 60_000 }
/** How long a run waits for the snapshots that are due of its sources. It then uses the newest that exist. */
const snapshotWaitMs = 600_000

/** Dependencies of `ResetRunner`. */
export interface ResetRunnerInit {
  clock: Clock
  loops: Loops
  selfId: () => number | null
}

/** Resets the clones of each schedule once in each of its periods. */
export class ResetRunner {
  readonly #cluster: ClusterPort
  readonly #init: ResetRunnerInit
  /** The monotonic time since which each schedule has been due, by its name. */
  #dueSinceMs = new Map<string, number>()

  constructor(cluster: ClusterPort, init: ResetRunnerInit) {
    this.#cluster = cluster
    this.#init = init
    init.loops.follow(cluster, {
      task: 'reset the clones of the schedules',
      on: 'leader',
      pass: state => this.#pass(state),
      onFollower: () => this.#dueSinceMs.clear(),
      retryMs: 10_000,
      gapMs: passGapMs.min,
    })
  }

  async #pass(state: ClusterState): Promise<number> {
    const schedules = [...resetSchedules.all(state).values()]
    if (schedules.length === 0 || state.clock.suspended_ms !== null) return Infinity
    const nowMs = await this.#cluster.nowMs()
    const run = { nowMs, peer: this.#init.selfId()! }
    const monotonicMs = this.#init.clock.monotonicMs()
    const due = schedules.filter(one => isDue(one, nowMs))
    this.#dueSinceMs = new Map(
      due.map(({ name }) => [name, this.#dueSinceMs.get(name) ?? monotonicMs]),
    )
    for (const { name } of schedules.filter(one => isAhead(one, nowMs)))
      await this.#change(name, (now, schedule) => [recordRun(now, schedule, [], nowMs)])
    for (const schedule of due) {
      const mayWait = monotonicMs - this.#dueSinceMs.get(schedule.name)! < snapshotWaitMs
      if (mayWait && awaitsSnapshot(state, schedule, nowMs)) continue
      await this.#run(schedule.name, run)
      this.#dueSinceMs.delete(schedule.name)
    }
    return Math.min(passGapMs.max, ...schedules.map(one => nextPeriodMs(one, nowMs) - nowMs))
  }

  async #run(name: string, run: Run): Promise<void> {
    const { nowMs } = run
    try {
      await this.#change(name, (state, schedule) => {
        if (!isDue(schedule, nowMs)) return []
        const { writes, skips } = runWrites(state, unitsOf(state, schedule, nowMs), run)
        return [...writes, recordRun(state, schedule, skips, nowMs)]
      })
    } catch (thrown) {
      if (!isRefusal(thrown)) throw thrown
      await this.#runSingly(name, run)
    }
  }

  /** One clone must not keep the others stale if the cluster refuses it, for example for its quota. */
  async #runSingly(name: string, run: Run): Promise<void> {
    const { nowMs } = run
    const state = await this.#cluster.state()
    const known = resetSchedules.get(state, name)
    if (!known) return
    const claimed = await this.#change(name, (now, schedule) =>
      isDue(schedule, nowMs) ? [recordRun(now, schedule, [], nowMs)] : [],
    )
    if (claimed === null) return
    const skips: Skip[] = []
    for (const unit of unitsOf(state, known, nowMs)) {
      const { id } = unit[0]!.clone
      let skipped: Skip[] = []
      try {
        await this.#change(name, (now, schedule) => {
          const same = unitsOf(now, schedule, nowMs).filter(one => one[0]!.clone.id === id)
          const result = runWrites(now, same, run)
          skipped = result.skips
          return result.writes
        })
      } catch (thrown) {
        if (!isRefusal(thrown)) throw thrown
        skipped = unit.map(({ clone }) => ({ clone, why: thrown.message }))
      }
      skips.push(...skipped)
    }
    await this.#change(name, (now, schedule) => [recordRun(now, schedule, skips, nowMs)])
  }

  /** Commits what `decide` returns for a schedule, unless that has been removed. */
  #change(name: string, decide: (state: ClusterState, schedule: ResetSchedule) => Write[]) {
    return this.#cluster.change(state => {
      const schedule = resetSchedules.get(state, name)
      return schedule ? decide(state, schedule) : []
    })
  }
}

function isRefusal(thrown: unknown): thrown is ShoalError {
  return thrown instanceof ShoalError && !isOutage(thrown)
}
