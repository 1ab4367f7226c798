// Purges the volumes whose time in the recycle bin has ended. It runs on the leader. This loop only
// decides when to ask: the cluster rejects an expiry that its own time has not reached.

import type { Log } from '../../common/log.ts'
import type { Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, RecycledVolume } from '../../data/state.ts'
import type { History } from '../../services/cluster/history.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { recycledVolumes } from '../../state/volume-subsets.ts'

/**
 * The shortest pause between two checks of the recycle bin, which bounds their number while the
 * cluster state changes constantly.
 */
const passGapMsMin = 1_000
/**
 * The longest pause between two passes. It bounds the error of the timer, because the cluster time
 * does not follow the local clock exactly.
 */
const passGapMsMax = 60_000
/**
 * The pause after a failed purge. A rejected command changes the cluster state too, and must not
 * start a new pass at once.
 */
const retryMs = 10_000

/** Purges the volumes whose time in the recycle bin has ended. */
export class BinExpiry {
  readonly #cluster: ClusterPort
  readonly #log: Log
  readonly #history: History

  constructor(
    cluster: ClusterPort,
    { loops, log, history }: { loops: Loops; log: Log; history: History },
  ) {
    this.#cluster = cluster
    this.#log = log
    this.#history = history
    loops.follow(cluster, {
      task: 'expire the recycle bin',
      on: 'leader',
      pass: async state => Math.min(await this.#pass(state), passGapMsMax),
      retryMs,
      gapMs: hasFailed => (hasFailed ? retryMs : passGapMsMin),
    })
  }

  /** Purges what is due, oldest first, and returns the time until the next expiry. */
  async #pass(state: ClusterState): Promise<number> {
    const bin = recycledVolumes(state)
    if (bin.length === 0 || state.clock.suspended_ms !== null) return Infinity
    const nowMs = await this.#cluster.nowMs()
    for (const volume of bin.toSorted((a, b) => a.recycled.expires_ms - b.recycled.expires_ms)) {
      const waitMs = volume.recycled.expires_ms - nowMs
      if (waitMs > 0) return waitMs
      await this.#expire(volume, nowMs)
    }
    return Infinity
  }

  async #expire({ id, name }: RecycledVolume, nowMs: number): Promise<void> {
    const applied = await this.#cluster.change(state => {
      const isDue = (volumeWithId(state, id)?.recycled?.expires_ms ?? Infinity) <= nowMs
      return isDue ? { type: 'expire_volume', volume: id } : []
    })
    if (!applied) return
    this.#log.info({ volume: name }, 'purged a deleted volume whose retention has ended')
    const expiry = { actor: 'cluster', origin: '', operation: 'volume.expire' }
    const input = JSON.stringify({ name })
    this.#history.finish(this.#history.identify({ ...expiry, input }), 'done')
  }
}
