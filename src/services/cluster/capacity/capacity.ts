// Implements `shoal df`. It gathers the input of `capacityView`, and adds what the disks have measured
// for each policy. The API routes call this service.
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Observations } from '../../../data/presence.ts'
import type { DataMethods } from '../../../data/protocol.ts'
import {
  type ClusterState,
  hasData,
  isActive,
  isRecycled,
  policyName,
  usesPolicy,
  type VolumeRecord,
} from '../../../data/state.ts'
import { findPolicy } from '../../../state/lookups.ts'
import { type CapacityView, capacityView, type PolicyCapacity } from './capacity-view.ts'
import type { DiskSpaces } from './disk-space.ts'
import { nominalBytes } from './space-limits.ts'
import { afterCompression, type Used, usageEstimator } from './used-space.ts'

/** The sources of the figures that the cluster state does not contain. */
export interface CapacitySources {
  spaces: () => Promise<DiskSpaces>
  seen: () => Promise<Observations>
  /** Measures the given volumes, by volume ID. Those that could not be measured are absent. */
  usage: (
    state: ClusterState,
    volumes: readonly VolumeRecord[],
  ) => Promise<ReadonlyMap<number, Used>>
}

/** The bytes that a policy holds, including retained volumes; null if none of its disks replied. */
export interface PolicyUsage {
  /** `stored` divided by the overhead, so it includes the excess parity of sparse rows. */
  used: number | null
  /** Bytes on the disks, with all replicas or parity. */
  stored: number | null
  /** The used bytes before compression. */
  logical: number | null
  /** The figures were scaled up from the disks that replied, or replicas are out of sync. */
  used_is_estimate: boolean
}

/** The output of `shoal df`. */
export interface CapacityReport extends CapacityView {
  policies: (PolicyCapacity & PolicyUsage)[]
  /**
   * The volumes in the recycle bin, and their bytes without and with redundancy, which are null
   * unless all were measured. The figures of the policies and disks include them.
   */
  recycle_bin: { volumes: number; used: number | null; stored: number | null }
}

/** The service that reports the used and the available space of policies and disks. */
export class Capacity {
  readonly #cluster: ClusterPort
  readonly #sources: CapacitySources

  constructor(cluster: ClusterPort, sources: CapacitySources) {
    this.#cluster = cluster
    this.#sources = sources
  }

  /** Returns the report. With a `prefix`, the recycle bin has only the volumes named like that. */
  async show(prefix: string | null = null): Promise<CapacityReport> {
    const state = await this.#cluster.state()
    const bin = state.volumes.filter(one => isRecycled(one) && one.name.startsWith(prefix ?? ''))
    const [report, usage] = await Promise.all([
      this.#report(state),
      this.#sources.usage(state, bin),
    ])
    const total = (field: 'bytes' | 'stored') =>
      bin.every(one => usage.has(one.id))
        ? bin.reduce((sum, one) => sum + usage.get(one.id)![field], 0)
        : null
    const recycle_bin = { volumes: bin.length, used: total('bytes'), stored: total('stored') }
    return { ...report, recycle_bin }
  }

  /** Measures the volumes whose names begin with `prefix`, and returns a lookup of their part of a policy. */
  async sharesOf(
    state: ClusterState,
    prefix: string,
  ): Promise<(policy: string) => PolicyUsage & { provisioned: number }> {
    const own = state.volumes.filter(one => hasData(one) && one.name.startsWith(prefix))
    const usage = await this.#sources.usage(state, own)
    return name => {
      const volumes = own.filter(one => policyName(state, one.policy) === name)
      const measured = volumes.flatMap(one => usage.get(one.id) ?? [])
      const total = (bytesOf: (used: Used) => number) =>
        measured.length < volumes.length
          ? null
          : measured.reduce((sum, one) => sum + bytesOf(one), 0)
      return {
        provisioned: volumes.filter(isActive).reduce((sum, one) => sum + one.size_bytes, 0),
        used: total(one => one.bytes),
        stored: total(one => one.stored),
        logical: total(one => one.logical ?? one.bytes),
        used_is_estimate: measured.some(one => one.isEstimate),
      }
    }
  }

  /**
   * Returns the capacity of all policies and disks. Unlike `show`, it does not measure the volumes
   * in the recycle bin.
   */
  async ofPolicies(): Promise<Omit<CapacityReport, 'recycle_bin'>> {
    return this.#report(await this.#cluster.state())
  }

  /**
   * Returns the free bytes of each policy and its fill from 0 to 1, by its ID. The fill follows from the
   * free bytes, because the used bytes of a disk lag behind until its log is folded.
   */
  async freeSpace(state: ClusterState) {
    const [spaces, seen] = await Promise.all([this.#sources.spaces(), this.#sources.seen()])
    const { policies } = capacityView(state, spaces, seen)
    const entries = state.policies.map((policy, index) => {
      const { available, limited_by } = policies[index]!
      const fill = limited_by ? 1 - available! / nominalBytes(state, policy) : 0
      return [policy.id, { available, fill }] as const
    })
    return new Map(entries)
  }

  /**
   * Returns the capacity and the usage of one policy.
   * @throws ShoalError `not_found` for an unknown policy.
   */
  async ofPolicy(name: string): Promise<PolicyCapacity & PolicyUsage> {
    const state = await this.#cluster.state()
    const index = state.policies.indexOf(findPolicy(state, name))
    return (await this.#report(state)).policies[index]!
  }

  async #report(state: ClusterState): Promise<Omit<CapacityReport, 'recycle_bin'>> {
    const [spaces, seen, usage] = await Promise.all([
      this.#sources.spaces(),
      this.#sources.seen(),
      this.#cluster.data.request('policy.usage', {}),
    ])
    const view = capacityView(state, spaces, seen)
    const policies = view.policies.map((policy, i) => ({
      ...policy,
      ...usageOf(state, state.policies[i]!.id, usage),
    }))
    return { ...view, policies }
  }
}

function usageOf(
  state: ClusterState,
  policy: number,
  { disks, saved }: DataMethods['policy.usage']['result'],
): PolicyUsage {
  if (!state.volumes.some(one => hasData(one) && usesPolicy(one, policy)))
    return { used: 0, stored: 0, logical: 0, used_is_estimate: false }
  const estimate = usageEstimator(state, policy, disk => disks[disk] !== undefined)
  if (!estimate) return { used: null, stored: null, logical: null, used_is_estimate: false }
  const written = Object.entries(disks).map(([disk, bytes]) => [disk, bytes[policy] ?? 0])
  const { bytes, stored, logical, isEstimate } = afterCompression(
    bytesByDisk => estimate(disk => bytesByDisk[disk]!),
    Object.fromEntries(written),
    disk => saved?.[disk]?.[policy] ?? 0,
  )!
  return { used: bytes, stored, logical: logical ?? bytes, used_is_estimate: isEstimate }
}
