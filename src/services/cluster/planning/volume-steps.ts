// Computes how the volumes that a cluster file creates, grows or moves change the amount of data in each
// policy. `PlacementService` adds that to the forecast of `shoal apply`.
import { defaults } from '../../../common/defaults.ts'
import { reservedRatio } from '../../../common/pool-size.ts'
import { type ClusterState, conversionOf } from '../../../data/state.ts'
import { addTo } from '../capacity/replica-sizes.ts'
import type { Used } from '../capacity/used-space.ts'

/** The creation or change of a volume. A null field keeps its value, or has its default. */
export interface VolumeStep {
  type: 'volume'
  name: string
  policy: string | null
  /** The size of the volume in bytes. */
  size: number | null
  thick: boolean | null
}

/** The data that the policies gain and lose. Each map has bytes of one replica, by policy ID. */
export interface DataChange {
  added: ReadonlyMap<number, number>
  /** The bytes that become free once the volumes have moved, by policy ID. */
  freed: ReadonlyMap<number, number>
  /** The part of `added` that is copied from another policy. */
  copied: ReadonlyMap<number, number>
}

/** The `DataChange` of a plan that changes no volume. */
export const noDataChange: DataChange = { added: new Map(), freed: new Map(), copied: new Map() }

/**
 * Returns what `steps` do to the policies of `state`. `usage` is keyed by volume ID; a volume without an
 * entry counts as fully written.
 */
export function dataChangeOf(
  state: ClusterState,
  steps: readonly VolumeStep[],
  usage: ReadonlyMap<number, Used>,
): DataChange {
  const added = new Map()
  const freed = new Map()
  const copied = new Map()
  const volumes = new Map(state.volumes.map(volume => [volume.name, volume]))
  const policyNamed = (name: string) => state.policies.find(one => one.name === name)?.id
  for (const step of steps) {
    const volume = volumes.get(step.name)
    const from = volume && (conversionOf(volume)?.to ?? volume.policy)
    const to =
      step.policy === null ? (from ?? policyNamed(defaults.policyName)) : policyNamed(step.policy)
    // The first volume of a cluster may create the default policy.
    if (to === undefined) continue
    const size = volume?.size_bytes ?? 0
    const written = volume ? (usage.get(volume.id)?.bytes ?? size) : 0
    const taken = (isThick: boolean, bytes: number) =>
      isThick ? Math.max(written, reservedRatio * bytes) : written
    const wasThick = volume?.is_thick ?? false
    const was = taken(wasThick, size)
    const will = taken(step.thick ?? wasThick, step.size ?? size)
    if (from === undefined || from === to) {
      addTo(will > was ? added : freed, to, Math.abs(will - was))
      continue
    }
    addTo(added, to, will)
    addTo(freed, from, was)
    addTo(copied, to, written)
  }
  return { added, freed, copied }
}

/** Returns the bytes by which each policy has grown once all volumes have moved. They may be negative. */
export function netGrowthOf({ added, freed }: DataChange): Map<number, number> {
  const growth = new Map(added)
  for (const [policy, bytes] of freed) addTo(growth, policy, -bytes)
  return growth
}
