// Checks whether this peer is connected to the network of a service's clients, and records the result
// (docs/internals/failover.md, rule F7). `ServiceAgent` calls it for each service that has an address.
import { isDeepStrictEqual } from 'node:util'
import type { Clock } from '../../common/clock.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import { type NetworkView, networkViews } from '../../state/exports/client-networks.ts'
import { allServices, floatingHosts, type Service } from '../../state/exports/services.ts'
import type { FloatingAddress } from './servers/floating-address.ts'

/** The part of `FloatingAddress` that examines its network. */
export type ClientNetwork = Pick<FloatingAddress, 'ownHost' | 'neighbours' | 'reaches'>

/** The most unknown machines that one check probes. Each that does not answer costs a second. */
const strangersMax = 4

/**
 * Checks whether this peer reaches the clients' network, and remembers since when no machine there
 * has answered.
 */
export class NetworkWatch {
  readonly #network: ClientNetwork
  readonly #holdMs: number
  readonly #clock: Clock
  #unansweredSinceMs: number | null = null

  constructor(network: ClientNetwork, holdMs: number, clock: Clock) {
    this.#network = network
    this.#holdMs = holdMs
    this.#clock = clock
  }

  /** Checks the network once. It writes to the cluster state only if the result has changed. */
  async pass(cluster: ClusterPort, service: Service, self: number): Promise<void> {
    const state = await cluster.state()
    const view = await this.look(state, service, self)
    if (isDeepStrictEqual(networkViews.get(state, service.identity)?.[self], view)) return
    const change = (views: Record<number, NetworkView> | undefined, now: ClusterState) =>
      allServices(now).some(one => one.identity === service.identity)
        ? { ...views, [self]: view }
        : undefined
    await cluster.change(networkViews.edit(service.identity, change, service.volume))
  }

  /** Asks one machine after another, until one answers. */
  async look(state: ClusterState, service: Service, self: number): Promise<NetworkView> {
    const views = networkViews.get(state, service.identity) ?? {}
    const host = await this.#network.ownHost()
    const last = views[self]?.neighbour ?? null
    const targets = host === null ? [] : await this.#targets(state, [last], views, host)
    for (const neighbour of targets) {
      if (!(await this.#network.reaches(neighbour))) continue
      this.#unansweredSinceMs = null
      return { host, neighbour, state: 'connected' }
    }
    const nowMs = this.#clock.monotonicMs()
    if (host !== null && targets.length === 0) this.#unansweredSinceMs = null
    else this.#unansweredSinceMs ??= nowMs
    const isSilent = nowMs - (this.#unansweredSinceMs ?? nowMs) >= this.#holdMs
    return { host, neighbour: last, state: isSilent ? 'silent' : 'unsure' }
  }

  /**
   * Returns the addresses that this peer probes to check its network. The other candidates of the
   * service come last, because silence between two peers does not show which is at fault.
   */
  async #targets(
    state: ClusterState,
    preferred: (string | null)[],
    views: Record<number, NetworkView>,
    host: string,
  ): Promise<string[]> {
    const candidates = Object.values(views).flatMap(one => one.host ?? [])
    const excluded = [host, ...candidates, ...allServices(state).flatMap(floatingHosts)]
    const reported = Object.values(views).map(one => one.neighbour)
    const known = new Set([...preferred, ...reported, ...(await this.#network.neighbours())])
    const strangers = [...known].filter(one => one !== null).filter(one => !excluded.includes(one))
    return [...strangers.slice(0, strangersMax), ...candidates.filter(one => one !== host)]
  }
}
