// Implements `shoal df`. It gathers the input of `capacityView`, and replaces the estimated usage
// of each policy with the measured usage of its volumes. The API routes call this service.
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Observations } from '../../data/presence.ts'
import type { ClusterState, PolicyRecord, VolumeRecord } from '../../data/state.ts'
import { findPolicy } from '../policies/policies.ts'
import { volumesOf } from '../views.ts'
import { type CapacityView, capacityView, type PolicyCapacity } from './capacity-view.ts'
import type { DiskSpaces } from './disk-space.ts'

/** The sources of the figures that the cluster state does not contain. */
export interface CapacitySources {
  spaces: () => Promise<DiskSpaces>
  seen: () => Promise<Observations>
  /** Measures the given volumes, by volume ID. Those that could not be measured are absent. */
  usage: (
    state: ClusterState,
    volumes: readonly VolumeRecord[],
  ) => Promise<ReadonlyMap<number, { bytes: number; stored: number; isEstimate: boolean }>>
}

/** The output of `shoal df`. */
export interface CapacityReport extends CapacityView {
  /**
   * The volumes in the recycle bin, and their bytes without and with redundancy, which are null
   * unless all were measured. The figures of the policies and disks include them.
   */
  recycle_bin: { volumes: number; used: number | null; stored: number | null }
}

/** The capacity service. */
export class Capacity {
  readonly #cluster: ClusterPort
  readonly #sources: CapacitySources

  constructor(cluster: ClusterPort, sources: CapacitySources) {
    this.#cluster = cluster
    this.#sources = sources
  }

  async show(): Promise<CapacityReport> {
    const state = await this.#cluster.state()
    return this.#view(state, state.policies)
  }

  /** @throws ShoalError `not_found` for an unknown policy. */
  async ofPolicy(name: string): Promise<PolicyCapacity> {
    const state = await this.#cluster.state()
    const { policies } = await this.#view(state, [findPolicy(state, name)])
    return policies[0]!
  }

  async #view(state: ClusterState, policies: readonly PolicyRecord[]): Promise<CapacityReport> {
    const volumes = policies.map(policy => volumesOf(state, policy.id))
    const [spaces, seen, usage] = await Promise.all([
      this.#sources.spaces(),
      this.#sources.seen(),
      this.#sources.usage(state, volumes.flat()),
    ])
    const view = capacityView(state, spaces, seen)
    const measured = policies.map(({ id, name }, i) => {
      const estimated = view.policies.find(one => one.name === name)!
      const found = volumes[i]!.flatMap(volume => usage.get(volume.id) ?? [])
      // A deleted volume that clones retain has no name by which to measure it.
      const hasRetained = state.volumes.some(one => one.policy === id && one.state === 'retained')
      // A volume whose policy is changing is measured only as a whole.
      const isShared = volumes[i]!.some(one => one.conversion)
      if (hasRetained || isShared || found.length < volumes[i]!.length) return estimated
      const used = found.reduce((sum, one) => sum + one.bytes, 0)
      const stored = found.reduce((sum, one) => sum + one.stored, 0)
      return { ...estimated, used, stored, used_is_estimate: found.some(one => one.isEstimate) }
    })
    const bin = [...new Set(volumes.flat())].filter(one => one.recycled)
    const total = (field: 'bytes' | 'stored') =>
      bin.every(one => usage.has(one.id))
        ? bin.reduce((sum, one) => sum + usage.get(one.id)![field], 0)
        : null
    const recycle_bin = { volumes: bin.length, used: total('bytes'), stored: total('stored') }
    return { ...view, policies: measured, recycle_bin }
  }
}
