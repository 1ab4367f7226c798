// Estimates how much data each PG holds. Stores report only their total usage, so a disk's usage is
// divided among its replicas: each gets what its thick volumes reserve, and the rest is divided in proportion
// to the size of the other volumes. The movement budget and the capacity report use the estimate.

import { reservedRatio } from '../../../common/pool-size.ts'
import {
  type ClusterState,
  dataShards,
  hasData,
  isActive,
  isNewMember,
  type PolicyRecord,
  placementsOf,
  type VolumeRecord,
} from '../../../data/state.ts'
import { volumeSums } from '../../../data/state-delta.ts'
import { snapshottedVolumes } from '../../../state/volume-subsets.ts'
import type { DiskSpaces } from './disk-space.ts'

/** A volume in the recycle bin reserves nothing. */
const reserves = (volume: VolumeRecord) => volume.is_thick && isActive(volume)

const thickBytesByPolicy = volumeSums(volume =>
  reserves(volume) ? [[volume.policy, volume.size_bytes]] : [],
)

/** The sizes of the volumes whose space is unknown. Beside a reservation, that is the space of snapshots. */
const thinBytesByPolicy = volumeSums(volume => {
  const isKnown = (policy: number) =>
    reserves(volume) && policy === volume.policy && volume.tree.snapshots.length === 0
  const unknown = hasData(volume) ? placementsOf(volume).filter(one => !isKnown(one.policy)) : []
  return unknown.map(one => [one.policy, volume.size_bytes])
})

/** The estimated size of one member (a replica or a shard) of every PG. */
export class ReplicaSizes {
  /** The bytes that one member holds or reserves for thick volumes, keyed by policy ID. */
  readonly #reserved: ReadonlyMap<number, number>
  /** The further bytes of one member if all volumes were fully written, keyed by policy ID. */
  readonly #provisioned: ReadonlyMap<number, number>
  /** The written fraction of the provisioned bytes, keyed by policy ID. */
  readonly #density = new Map<number, number>()

  /**
   * Estimates the size of a replica of each policy from the used space of the disks. `spaces` must
   * cover only live disks.
   */
  constructor(state: ClusterState, spaces: DiskSpaces) {
    this.#reserved = bytesPerMember(state, thickBytesByPolicy(state), reservedRatio)
    this.#provisioned = bytesPerMember(state, thinBytesByPolicy(state), 1)
    const held = state.policies.map(policy => bytesByDisk([policy], this.#provisioned))
    const totals = new Map<number, number>()
    for (const byDisk of held) for (const [disk, bytes] of byDisk) addTo(totals, disk, bytes)
    const reserved = bytesByDisk(state.policies, this.#reserved)
    const layered = new Set(
      snapshottedVolumes(state)
        .filter(one => one.tree.snapshots.length > 0)
        .map(one => one.policy),
    )
    state.policies.forEach((policy, i) => {
      let used = 0
      let provisioned = 0
      for (const [disk, bytes] of held[i]!) {
        const space = spaces.get(disk)
        if (!space || bytes === 0) continue
        const unreserved = Math.max(0, space.used - (reserved.get(disk) ?? 0))
        used += (unreserved * bytes) / totals.get(disk)!
        provisioned += bytes
      }
      // Without snapshots, usage beyond the provisioned size is data that has yet to be purged.
      const densityMax = layered.has(policy.id) ? Infinity : 1
      this.#density.set(policy.id, provisioned === 0 ? 0 : Math.min(densityMax, used / provisioned))
    })
  }

  /** Returns the bytes of one member of any of the policy's PGs. */
  of(policy: number): number {
    const written = (this.#provisioned.get(policy) ?? 0) * (this.#density.get(policy) ?? 0)
    return (this.#reserved.get(policy) ?? 0) + written
  }

  /** Returns the bytes of one member of each of the policy's PGs, added up. */
  totalOf({ id, pgs }: PolicyRecord): number {
    return pgs.length * this.of(id)
  }
}

/** Adds up the members that each disk has of `policies`. `memberBytes` is keyed by policy ID. */
function bytesByDisk(
  policies: readonly PolicyRecord[],
  memberBytes: ReadonlyMap<number, number>,
): Map<number, number> {
  const byDisk = new Map<number, number>()
  for (const { id, pgs } of policies) {
    const bytes = memberBytes.get(id)!
    if (bytes === 0) continue
    for (const pg of pgs)
      for (const disk of pg.members) if (!isNewMember(pg, disk)) addTo(byDisk, disk, bytes)
  }
  return byDisk
}

/** Adds `amount` to the entry of `key`, which starts at zero. */
export function addTo(sums: Map<number, number>, key: number, amount: number): void {
  sums.set(key, (sums.get(key) ?? 0) + amount)
}

/** Divides `ratio` times the `sizes` of each policy among the members that hold one copy of its data. */
function bytesPerMember(
  state: ClusterState,
  sizes: ReadonlyMap<number, number>,
  ratio: number,
): Map<number, number> {
  return new Map(
    state.policies.map(policy => {
      const members = policy.pg_count * dataShards(policy)
      return [policy.id, (ratio * (sizes.get(policy.id) ?? 0)) / members]
    }),
  )
}
