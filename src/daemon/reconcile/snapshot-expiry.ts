// Deletes expired snapshots and aborts abandoned ones, on the leader. `planHousekeeping` decides, and this
// loop proposes the commands. It is separate from `ReconcileLoop`, so that neither a long placement plan nor
// many snapshots delay the other's work.

import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { abortIfPending } from '../../services/volume/snapshots/cut.ts'
import { planHousekeeping } from '../../services/volume/snapshots/housekeeping.ts'
import { volumeWithId } from '../../state/lookups.ts'

const passGapMsMin = 500
/**
 * The longest pause between two passes. It bounds the error of the timer, because the cluster time
 * does not follow the local clock exactly.
 */
const passGapMsMax = 60_000
/**
 * The most volumes that one pass handles, which spreads the work of many that are due at the same
 * time.
 */
const volumesPerPassMax = 16
const retryMs = 30_000

/** Deletes the snapshots whose time has ended. */
export class SnapshotExpiry {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #log: Log

  constructor(
    cluster: ClusterPort,
    { clock, log, loops }: { clock: Clock; log: Log; loops: Loops },
  ) {
    this.#cluster = cluster
    this.#clock = clock
    this.#log = log
    loops.follow(cluster, {
      task: 'delete expired snapshots',
      on: 'leader',
      pass: async state => Math.min(await this.#pass(state), passGapMsMax),
      retryMs,
      gapMs: passGapMsMin,
    })
  }

  /** Does the work that is due, and returns the time until the next pass if nothing changes. */
  async #pass(state: ClusterState): Promise<number> {
    const { time_ms: nowMs, steps } = await this.#cluster.time()
    // The deadlines in the state have moved since it was read.
    if (steps !== state.clock.steps) return 0
    const startedMs = this.#clock.monotonicMs()
    const plan = planHousekeeping(state, nowMs)
    for (const group of plan.abort) await this.#cluster.change(abortIfPending(group))
    for (const one of plan.expire.slice(0, volumesPerPassMax)) await this.#expire(one.volume, nowMs)
    return plan.nextMs - nowMs - (this.#clock.monotonicMs() - startedMs)
  }

  async #expire({ id, name }: VolumeRecord, nowMs: number): Promise<void> {
    try {
      const ids = await this.#cluster.change(state => {
        const volume = volumeWithId(state, id)
        const due = (volume && planHousekeeping(state, nowMs, [volume]).expire[0]?.snapshots) ?? []
        const snapshots = due.map((snapshot): [number, number] => [id, snapshot])
        const writes = due.length > 0 ? ({ type: 'delete_snapshots', snapshots } as const) : []
        return { writes, reply: () => due }
      })
      if (ids.length > 0)
        this.#log.info({ volume: name, snapshots: ids }, 'deleted expired snapshots')
    } catch (thrown) {
      if (!isRejection(thrown)) throw thrown
      this.#log.info({ volume: name, why: thrown.message }, 'expiry was rejected')
    }
  }
}

function isRejection(thrown: unknown): thrown is ShoalError {
  return thrown instanceof ShoalError && thrown.data?.code !== undefined
}
