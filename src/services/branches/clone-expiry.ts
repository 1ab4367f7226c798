// Purges the clones whose lifetime has ended, unless something holds them. It runs on the leader. The cluster
// itself rejects an expiry that its time has not reached, and that of a clone which is attached.

import type { Clock } from '../../common/clock.ts'
import type { Loops } from '../../common/loop.ts'
import { mutant } from '../../common/mutants.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import { type ClusterState, isActive, isAttached, type VolumeRecord } from '../../data/state.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { expiringClones } from '../../state/volume-subsets.ts'
import { checkExpirable, obstacleOf } from './obstacles.ts'

const passGapMs = { min: 1_000, max: 60_000 }
const purgesPerCommitMax = 64
/**
 * How long a clone stays after its last user has left, so that the restart of a container or of a server
 * does not count as the end of its use.
 */
export const idleGraceMs = 600_000

/** Purges expired clones. */
export class CloneExpiry {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  /** The monotonic time at which this leader has last seen each clone attached, by its ID. */
  #usedMs = new Map<number, number>()
  /** The clones that the previous pass has found attached. */
  #attached = new Set<number>()

  constructor(cluster: ClusterPort, { clock, loops }: { clock: Clock; loops: Loops }) {
    this.#cluster = cluster
    this.#clock = clock
    loops.follow(cluster, {
      task: 'purge the expired clones',
      on: 'leader',
      pass: state => this.#pass(state),
      retryMs: 10_000,
      gapMs: hasFailed => (hasFailed ? 10_000 : passGapMs.min),
    })
  }

  async #pass(state: ClusterState): Promise<number> {
    const clones = expiringClones(state)
    if (clones.length === 0 || state.clock.suspended_ms !== null) return Infinity
    const nowMs = await this.#cluster.nowMs()
    this.#noteUse(clones.filter(one => one.expiry!.expires_ms <= nowMs + passGapMs.max))
    const due = clones.filter(one => !this.#usedMs.has(one.id) && isDue(state, one, nowMs))
    const ids = due.slice(0, purgesPerCommitMax).map(one => one.id)
    if (mutant('ClonesNeverExpire')) ids.length = 0
    if (ids.length > 0) {
      await this.#cluster.change(now => ids.flatMap(id => expiryCommands(now, id, nowMs)))
      return 0
    }
    const waitsMs = clones.map(one => one.expiry!.expires_ms - nowMs).filter(ms => ms > 0)
    return waitsMs.reduce((least, ms) => Math.min(least, ms), passGapMs.max)
  }

  /** Keeps in `#usedMs` only those of `clones` that were in use within the grace period. */
  #noteUse(clones: readonly VolumeRecord[]): void {
    const nowMs = this.#clock.monotonicMs()
    const times = clones.map((one): [number, number] => {
      const isUsed = isAttached(one) || this.#attached.has(one.id)
      return [one.id, isUsed ? nowMs : (this.#usedMs.get(one.id) ?? -Infinity)]
    })
    this.#usedMs = new Map(times.filter(([, usedMs]) => nowMs - usedMs < idleGraceMs))
    this.#attached = new Set(clones.filter(isAttached).map(one => one.id))
  }
}

function isDue(state: ClusterState, clone: VolumeRecord, nowMs: number): boolean {
  const hasExpired = isActive(clone) && (clone.expiry?.expires_ms ?? Infinity) <= nowMs
  return hasExpired && obstacleOf(() => checkExpirable(state, clone, nowMs)) === null
}

function expiryCommands(state: ClusterState, id: number, nowMs: number): Command[] {
  const clone = volumeWithId(state, id)
  if (!clone || !isDue(state, clone, nowMs)) return []
  const message = `the clone ${clone.name} has expired, and was purged`
  return [
    {
      type: 'record_event',
      severity: 'info',
      code: 'clone_expired',
      subject: `volume ${id}`,
      message,
    },
    { type: 'expire_volume', volume: id },
  ]
}
