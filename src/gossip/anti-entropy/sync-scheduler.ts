// Decides when this peer starts a sync, and with which neighbour (docs/internals/formats/gossip.md,
// section 4). `ClusterGossip` owns it, and passes in the function that runs one.
import type { Random } from '../../common/random.ts'

/** The time until a sync that has been brought forward. */
const hurriedMs = 2_000

/** Runs this peer's syncs, one at a time. All times are monotonic milliseconds. */
export class SyncScheduler {
  readonly #intervalMs: number
  readonly #random: Random
  readonly #sync: (peer: number) => Promise<void>
  /** The neighbours to sync with, in order. The first one's sync is running. */
  readonly #queue = new Set<number>()
  #nextMs = 0

  /** `sync` must not reject. */
  constructor(intervalMs: number, random: Random, sync: (peer: number) => Promise<void>) {
    this.#intervalMs = intervalMs
    this.#random = random
    this.#sync = sync
  }

  /** The time at which the next sync with a random neighbour is due. */
  get nextMs(): number {
    return this.#nextMs
  }

  /**
   * Syncs with `peer` after the syncs that are already queued. Concurrent ones would each send a peer
   * that has just started all records of the cluster.
   */
  enqueue(peer: number): void {
    const isIdle = this.#queue.size === 0
    this.#queue.add(peer)
    if (isIdle) void this.#drain()
  }

  /** Queues a sync with a random neighbour, if one is due. */
  tick(neighbours: readonly number[], nowMs: number): void {
    if (nowMs < this.#nextMs) return
    this.#nextMs = nowMs + this.#intervalMs * (0.75 + this.#random.fraction() / 2)
    const chosen = neighbours[Math.floor(this.#random.fraction() * neighbours.length)]
    if (chosen !== undefined) this.enqueue(chosen)
  }

  /** Brings the next sync forward, because this peer or its neighbours probably lack records. */
  hurry(nowMs: number): void {
    this.#nextMs = Math.min(this.#nextMs, nowMs + hurriedMs)
  }

  async #drain(): Promise<void> {
    for (const peer of this.#queue) {
      await this.#sync(peer)
      this.#queue.delete(peer)
    }
  }
}
