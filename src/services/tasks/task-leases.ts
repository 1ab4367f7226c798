// Takes a task away from a peer whose control process hangs (docs/internals/tasks.md). The cluster
// state shows only whether the data process is up. A peer therefore renews the record of each task that
// it should be working on, and a voter takes over one whose record has stopped changing.

import { isDeepStrictEqual } from 'node:util'
import type { Clock } from '../../common/clock.ts'
import { mutant } from '../../common/mutants.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { writesPerCommandMax } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import { leasedTo, type TaskRecord, taskRecords } from '../../state/documents/tasks.ts'
import type { TaskKind } from './task-kind.ts'
import { isMovable, tasksIn } from './task-steps.ts'

/** The interval of the checks. */
export const leaseCheckMs = 2_500
/** The time without a change after which a peer renews its own record, and after which another takes it. */
const renewalMs = 10_000
export const leaseMs = 30_000

/** A record, and for how long this peer has seen it unchanged while its step could run. */
interface Observation {
  record: TaskRecord
  silentMs: number
}

/** Renews the leases of this peer's tasks, and takes those that have lapsed. It compares no two clocks. */
export class TaskLeases {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #kinds: readonly TaskKind[]
  #observations = new Map<string, Observation>()
  #checkedMs = 0

  constructor(cluster: ClusterPort, clock: Clock, kinds: readonly TaskKind[]) {
    this.#cluster = cluster
    this.#clock = clock
    this.#kinds = kinds
  }

  /** Checks the leases on the peer `self`, and returns the time until the next check is due. */
  async check(state: ClusterState, self: number): Promise<number> {
    this.#observe(state)
    const lapsed = [...this.#observations.values()].filter(one => isDue(state, one, self))
    for (let at = 0; at < lapsed.length; at += writesPerCommandMax) {
      const records = lapsed.slice(at, at + writesPerCommandMax).map(one => one.record)
      await this.#cluster.change(now =>
        records
          .filter(record => isDeepStrictEqual(taskRecords.get(now, record.id), record))
          .map(record =>
            taskRecords.write(now, record.id, { ...record, ...leasedTo(self, record) }),
          ),
      )
    }
    return this.#observations.size > 0 ? leaseCheckMs : Infinity
  }

  #observe(state: ClusterState): void {
    const nowMs = this.#clock.monotonicMs()
    // A longer gap means that this process was paused, perhaps together with the task's peer.
    const passedMs = Math.min(nowMs - this.#checkedMs, 2 * leaseCheckMs)
    this.#checkedMs = nowMs
    const earlier = this.#observations
    this.#observations = new Map()
    for (const task of state.removed ? [] : tasksIn(state, this.#kinds)) {
      if (!isMovable(state, task)) continue
      const { record } = task
      const last = earlier.get(record.id)
      // No peer can renew a lease without a leader.
      const isSilent = last && state.reachable && isDeepStrictEqual(last.record, record)
      this.#observations.set(record.id, {
        record,
        silentMs: isSilent ? last.silentMs + passedMs : 0,
      })
    }
  }
}

/** Returns whether the peer `self` should now renew the lease of a task, or take it. */
function isDue(state: ClusterState, { record, silentMs }: Observation, self: number): boolean {
  if (record.peer === self) return silentMs >= renewalMs
  if (mutant('TaskLeaseNeverLapses')) return false
  // A peer of release 3.0 holds a task without a lease.
  if (record.lease?.peer !== record.peer || !state.voters.includes(self)) return false
  // A witness has no room for the files of an import, so the other voters go first.
  const isWitness = state.peers.some(one => one.id === self && one.witness)
  return silentMs >= (isWitness ? 2 * leaseMs : leaseMs)
}
