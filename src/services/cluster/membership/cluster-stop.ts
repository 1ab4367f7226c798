// This peer's part in `shoal cluster stop`, which asks every peer at once. The daemon then ends its own
// I/O, and keeps its stores open until the other peers have done so too.

import type { Static } from 'typebox'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { attachedOn } from '../../../data/state.ts'
import type { StoppingSchema } from './schemas.ts'

/** What the stop of one peer interrupts. */
export type Stopping = Static<typeof StoppingSchema>

/** Dependencies of `ClusterStop`. */
export interface ClusterStopInit {
  selfId: () => number | null
  /** Begins to stop the daemon, which first answers the requests that it has received. */
  stopDaemon: () => void
}

/** Stops the local peer together with its cluster. */
export class ClusterStop {
  readonly #cluster: ClusterPort
  readonly #init: ClusterStopInit

  constructor(cluster: ClusterPort, init: ClusterStopInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /** Returns what a stop would interrupt. */
  async check(): Promise<Stopping> {
    const state = await this.#cluster.state()
    const self = state.peers.find(one => one.id === this.#init.selfId())
    const volumes = self ? attachedOn(state, self.id).map(one => one.name) : []
    return { cluster: state.name, peer: self?.name ?? '', volumes }
  }

  /** Begins the stop, and returns what it interrupts. It needs no leader. */
  async begin(): Promise<Stopping> {
    const stopping = await this.check()
    this.#init.stopDaemon()
    return stopping
  }
}
