// Selects the volumes that use the read caches of their peers. The API routes call this service.

import type { ClusterPort } from '../../data/cluster-port.ts'
import { findPolicy, findVolume } from '../../state/lookups.ts'

/** The service. Its methods throw `not_found` for an unknown name. */
export class Caching {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /** Sets whether a volume's reads use the cache of the peer that runs its head. */
  async set(name: string, is_cached: boolean): Promise<void> {
    const volume = findVolume(await this.#cluster.state(), name).id
    await this.#cluster.propose({ type: 'set_volume_cache', volume, is_cached })
  }

  /** Sets whether the volumes that are created with the policy from now on use read caches. */
  async setDefault(policyName: string, caches: boolean): Promise<{ caches: boolean }> {
    const policy = findPolicy(await this.#cluster.state(), policyName).id
    await this.#cluster.propose({ type: 'set_policy_cache', policy, caches })
    return { caches }
  }
}
