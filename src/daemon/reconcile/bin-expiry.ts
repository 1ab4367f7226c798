// Purges the volumes whose time in the recycle bin has ended. It runs on the leader. This loop only
// decides when to ask: the cluster rejects an expiry that its own time has not reached.
import type { History } from '../../cluster/history.ts'
import type { Clock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { isRecycled, type RecycledVolume } from '../../data/state.ts'

/** Bounds the number of passes while the cluster state changes constantly. */
const passGapMsMin = 1_000
/** Bounds the error of the timer, because the cluster time does not follow the local clock exactly. */
const passGapMsMax = 60_000
/** The pause after a failure. A rejection changes the state too, so it must not cause a new pass. */
const retryMs = 10_000
/** Maximum age of the cached cluster state. Events invalidate it earlier on any change. */
const stateAgeMsMax = 10_000

/** Owns the timer of the recycle bin. */
export class BinExpiry {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #log: Log
  readonly #history: History
  #cancel: () => void = () => undefined
  /** Only an `idle` timer may be brought forward by a change of the state. */
  #phase: 'idle' | 'waiting' | 'running' | 'stopped' = 'idle'
  #isWoken = false

  constructor(
    cluster: ClusterPort,
    { clock, log, history }: { clock: Clock; log: Log; history: History },
  ) {
    this.#cluster = cluster
    this.#clock = clock
    this.#log = log
    this.#history = history
  }

  /** Signals a change of the cluster state. */
  wake(): void {
    this.#isWoken = true
    if (this.#phase === 'idle') this.#schedule('waiting', passGapMsMin)
  }

  stop(): void {
    this.#phase = 'stopped'
    this.#cancel()
  }

  #schedule(phase: 'idle' | 'waiting', ms: number): void {
    if (this.#phase === 'stopped') return
    this.#cancel()
    this.#phase = phase
    this.#cancel = this.#clock.after(ms, () => void this.#runPass())
  }

  async #runPass(): Promise<void> {
    this.#phase = 'running'
    this.#isWoken = false
    try {
      const waitMs = await this.#pass()
      if (this.#isWoken || waitMs < passGapMsMin) this.#schedule('waiting', passGapMsMin)
      else this.#schedule('idle', Math.min(waitMs, passGapMsMax))
    } catch (thrown) {
      // This is expected without a cluster or a leader.
      this.#log.debug({ err: thrown }, 'failed to expire the recycle bin')
      this.#schedule('waiting', retryMs)
    }
  }

  /** Purges what is due, oldest first, and returns the time until the next expiry. */
  async #pass(): Promise<number> {
    const state = await this.#cluster.state(stateAgeMsMax)
    const bin = state.volumes.filter(isRecycled)
    if (!state.is_leader || bin.length === 0 || state.clock.suspended_ms !== null) return Infinity
    const nowMs = await this.#cluster.nowMs()
    for (const volume of bin.sort((a, b) => a.recycled.expires_ms - b.recycled.expires_ms)) {
      const waitMs = volume.recycled.expires_ms - nowMs
      if (waitMs > 0) return waitMs
      await this.#expire(volume)
    }
    return Infinity
  }

  async #expire({ id, name }: RecycledVolume): Promise<void> {
    await this.#cluster.propose({ type: 'expire_volume', volume: id })
    this.#log.info({ volume: name }, 'purged a deleted volume whose retention has ended')
    const expiry = { actor: 'cluster', origin: '', operation: 'volume.expire' }
    const input = JSON.stringify({ name })
    this.#history.finish(this.#history.identify({ ...expiry, input }), 'done')
  }
}
