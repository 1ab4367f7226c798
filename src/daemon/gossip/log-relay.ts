// Carries the committed log between the data process and gossip, as opaque signed bytes
// (docs/decisions/0017-the-log-spreads-by-gossip.md). The data process makes every decision, and
// fetches from a voter whatever is lost here. `Control` wakes the relay when the state changes.
import type { Clock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import type { DataPort } from '../../data/client.ts'
import type { Gossip } from './port.ts'

/** Dependencies of `LogRelay`. */
export interface LogRelayInit {
  gossip: Pick<Gossip, 'isLeader' | 'publishDelta' | 'onDelta'>
  data: DataPort
  clock: Clock
  log: Log
}

/** Entries that are committed within this time of the previous delta share the next one. */
const gapMs = 50
/** Further deltas are dropped while this many wait for the data process. */
const offersMax = 64

/** Owns the timer that batches the leader's deltas. */
export class LogRelay {
  readonly #init: LogRelayInit
  #isBusy = false
  #isWoken = false
  #offers = 0

  constructor(init: LogRelayInit) {
    this.#init = init
    init.gossip.onDelta(bytes => this.#offer(bytes))
  }

  /** Publishes the new entries as soon as the rate limit allows, if this peer is the leader. */
  wake(): void {
    this.#isWoken = true
    if (!this.#isBusy && this.#init.gossip.isLeader()) void this.#publish()
  }

  async #publish(): Promise<void> {
    const { gossip, data, clock, log } = this.#init
    this.#isBusy = true
    this.#isWoken = false
    try {
      const { deltas } = await data.request('log.take', {})
      for (const delta of deltas) gossip.publishDelta(Buffer.from(delta, 'base64'))
    } catch (err) {
      log.debug({ err }, 'failed to publish the log')
    }
    clock.after(gapMs, () => {
      this.#isBusy = false
      if (this.#isWoken) this.wake()
    })
  }

  async #offer(bytes: Uint8Array) {
    if (this.#offers >= offersMax) return 'ignore'
    this.#offers++
    const delta = Buffer.from(bytes).toString('base64')
    return this.#init.data
      .request('log.offer', { delta })
      .catch(() => 'ignore' as const)
      .finally(() => this.#offers--)
  }
}
