// Takes the work away from a peer whose control process hangs (docs/internals/tasks.md). The cluster state
// shows only whether the data process is up. A peer with work therefore renews its lease, and a voter marks
// one that has stopped changing.

import { isDeepStrictEqual } from 'node:util'
import type { Clock } from '../../common/clock.ts'
import { mutant } from '../../common/mutants.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { hasLevel } from '../../data/level.ts'
import type { ClusterState } from '../../data/state.ts'
import { type RunnerLease, runnerLeases } from '../../state/documents/runner-leases.ts'

/** The interval of the checks. */
export const leaseCheckMs = 2_500
/** The time without a change after which a peer renews its own lease, and after which that lapses. */
const renewalMs = 10_000
export const leaseMs = 30_000

/** A lease, and for how long this peer has seen it unchanged while its peer had work. */
interface Observation {
  lease: RunnerLease | undefined
  silentMs: number
  isBusy: boolean
}

/** Renews the lease of this peer, and marks those of others that have lapsed. It compares no two clocks. */
export class RunnerLeases {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  #observations = new Map<number, Observation>()
  #checkedMs = 0

  constructor(cluster: ClusterPort, clock: Clock) {
    this.#cluster = cluster
    this.#clock = clock
  }

  /**
   * Checks the leases on the peer `self`. `busy` has the peers with work that is due. Returns the time until
   * the next check.
   */
  async check(state: ClusterState, self: number, busy: ReadonlySet<number>): Promise<number> {
    // A peer of release 3.0 renews no lease, and would keep running the work that others take from it.
    if (!hasLevel(state, 6)) return Infinity
    this.#observe(state, self, busy)
    for (const [peer, observation] of this.#observations) {
      const next = peer === self ? renewalOf(observation) : lapseOf(state, self, observation)
      if (!next) continue
      await this.#cluster.change(
        runnerLeases.edit(`${peer}`, old =>
          isDeepStrictEqual(old, observation.lease) ? next : old,
        ),
      )
    }
    return busy.size > 0 ? leaseCheckMs : Infinity
  }

  /** This peer adds up its short pieces of work, because another may never see it idle between them. */
  #observe(state: ClusterState, self: number, busy: ReadonlySet<number>): void {
    const nowMs = this.#clock.monotonicMs()
    // A longer gap means that this process was paused, perhaps together with the other peer.
    const passedMs = Math.min(nowMs - this.#checkedMs, 2 * leaseCheckMs)
    this.#checkedMs = nowMs
    const earlier = this.#observations
    this.#observations = new Map()
    for (const peer of new Set([self, ...busy])) {
      const [lease, last] = [runnerLeases.get(state, `${peer}`), earlier.get(peer)]
      // No peer can renew a lease without a leader.
      const isSilent = last && state.reachable && isDeepStrictEqual(last.lease, lease)
      const silentMs = isSilent ? last.silentMs + (last.isBusy ? passedMs : 0) : 0
      this.#observations.set(peer, { lease, silentMs, isBusy: busy.has(peer) })
    }
  }
}

function renewalOf({ lease, silentMs }: Observation): RunnerLease | undefined {
  const isDue = lease?.has_lapsed || silentMs >= renewalMs
  return isDue ? { renewals: (lease?.renewals ?? 0) + 1 } : undefined
}

function lapseOf(state: ClusterState, self: number, seen: Observation): RunnerLease | undefined {
  if (mutant('TaskLeaseNeverLapses')) return undefined
  const isDue = state.voters.includes(self) && seen.silentMs >= leaseMs && !seen.lease?.has_lapsed
  return isDue ? { renewals: seen.lease?.renewals ?? 0, has_lapsed: true } : undefined
}
