// Estimates how much data each PG holds. Stores report only their total usage, so a disk's usage is
// divided among its replicas in proportion to the size of the volumes that they serve. The movement
// budget and the capacity report use the estimate.
import {
  type ClusterState,
  dataShards,
  hasData,
  isNewMember,
  type PolicyRecord,
  placementsOf,
} from '../../data/state.ts'
import type { DiskSpaces } from './disk-space.ts'

/** The estimated size of one member (a replica or a shard) of every PG. */
export class ReplicaSizes {
  /** By policy ID and PG index: the bytes of one member if all volumes were fully written. */
  readonly #provisioned: ReadonlyMap<number, Float64Array>
  /** By policy ID: the written fraction of the provisioned bytes. */
  readonly #density = new Map<number, number>()

  /** `spaces` must cover only live disks. */
  constructor(state: ClusterState, spaces: DiskSpaces) {
    this.#provisioned = provisionedBytes(state)
    const held = state.policies.map(policy => this.#provisionedByDisk(policy))
    const totals = new Map<number, number>()
    for (const byDisk of held) for (const [disk, bytes] of byDisk) addTo(totals, disk, bytes)
    const layered = new Set(
      state.volumes.filter(one => one.tree.snapshots.length > 0).map(one => one.policy),
    )
    state.policies.forEach((policy, i) => {
      let used = 0
      let provisioned = 0
      for (const [disk, bytes] of held[i]!) {
        const space = spaces.get(disk)
        if (!space || bytes === 0) continue
        used += (space.used * bytes) / totals.get(disk)!
        provisioned += bytes
      }
      // Without snapshots, usage beyond the provisioned size is data that has yet to be purged.
      const densityMax = layered.has(policy.id) ? Infinity : 1
      this.#density.set(policy.id, provisioned === 0 ? 0 : Math.min(densityMax, used / provisioned))
    })
  }

  /** Returns the bytes of one member of a PG. */
  of(policy: number, index: number): number {
    return (this.#provisioned.get(policy)?.[index] ?? 0) * (this.#density.get(policy) ?? 0)
  }

  /** Returns the bytes of one member of each of the policy's PGs, added up. */
  totalOf({ id, pgs }: PolicyRecord): number {
    return pgs.reduce((sum, pg) => sum + this.of(id, pg.index), 0)
  }

  #provisionedByDisk({ id, pgs }: PolicyRecord): Map<number, number> {
    const bytes = this.#provisioned.get(id)!
    const byDisk = new Map<number, number>()
    for (const pg of pgs)
      for (const disk of pg.members)
        if (!isNewMember(pg, disk)) addTo(byDisk, disk, bytes[pg.index] ?? 0)
    return byDisk
  }
}

/** Adds `amount` to the entry of `key`, which starts at zero. */
export function addTo(sums: Map<number, number>, key: number, amount: number): void {
  sums.set(key, (sums.get(key) ?? 0) + amount)
}

/** A volume is spread over the PGs that existed at its creation: the first `pg_count`. */
function provisionedBytes(state: ClusterState): Map<number, Float64Array> {
  const sizesByPgCount = new Map(state.policies.map(({ id }) => [id, new Map<number, number>()]))
  for (const volume of state.volumes) {
    if (!hasData(volume)) continue
    for (const { policy, pg_count } of placementsOf(volume)) {
      const sizes = sizesByPgCount.get(policy)
      if (sizes) addTo(sizes, pg_count, volume.size_bytes)
    }
  }
  return new Map(
    state.policies.map(policy => {
      const bytes = new Float64Array(policy.pg_count)
      for (const [count, size] of sizesByPgCount.get(policy.id)!) {
        const perMember = size / count / dataShards(policy)
        for (let index = 0; index < count; index++) bytes[index]! += perMember
      }
      return [policy.id, bytes]
    }),
  )
}
