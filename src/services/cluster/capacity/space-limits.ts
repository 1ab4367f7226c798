// The limits on snapshot space and overcommitment, and the leader's latest findings about space. Both are
// documents in the cluster state, and the control process enforces them (docs/internals/snapshots.md).
import { ShoalError } from '../../../common/errors.ts'
import { snapshotLimitBytes } from '../../../common/space-limits.ts'
import { formatSize } from '../../../common/units.ts'
import { Collection } from '../../../data/documents.ts'
import {
  type ClusterState,
  dataShards,
  isActive,
  type PolicyRecord,
  policyById,
  usesPolicy,
  type VolumeRecord,
} from '../../../data/state.ts'

/** The limits of a volume or a policy. */
export interface SpaceLimits {
  /**
   * The most space that the snapshots of one volume may hold by themselves, in the form that
   * `parseSnapshotLimit` returns.
   */
  snapshot_space_max?: string
  /** The highest allowed ratio of the sizes of a policy's volumes to what its disks can hold. */
  overcommit_max?: number
}

/** The space limits of each volume. The key is the volume's ID. */
export const volumeSpaceLimits = new Collection<SpaceLimits>('volume-space-limits')
/** The space limits of each policy. The key is the policy's ID. */
export const policySpaceLimits = new Collection<SpaceLimits>('policy-space-limits').ownedBy(
  'policy',
)

/** A volume whose snapshots hold too much. Sizes are bytes. */
export interface Excess {
  volume: number
  snapshots: number
  /**
   * The volume's limit; null if it has none, and its snapshots hold more than a nearly full pool
   * has left.
   */
  limit: number | null
  /** Whether its schedules must take no snapshot, because dropping older ones would not help. */
  stops_schedules: boolean
}

/** The leader's measurement of the volumes that exceed their space limits or fill a policy. */
export interface SpaceReport {
  /** The largest volumes of the policies that are nearly full, largest first. */
  largest: { volume: number; used: number; snapshots: number }[]
  exceeded: Excess[]
}

/**
 * The leader's report on exceeded space limits. The only document is named `cluster`, and exists
 * while there is anything to report.
 */
export const spaceReports = new Collection<SpaceReport>('space-report')

/** Returns the leader's current report on exceeded space limits. */
export function spaceReportOf(state: ClusterState): SpaceReport {
  return spaceReports.get(state, 'cluster') ?? { largest: [], exceeded: [] }
}

/** Returns a lookup of the limit on snapshot space that is in force for each volume. */
export function snapshotLimits(state: ClusterState): (volume: VolumeRecord) => string | null {
  const own = volumeSpaceLimits.all(state)
  const inherited = policySpaceLimits.all(state)
  return ({ id, policy }) =>
    own.get(`${id}`)?.snapshot_space_max ?? inherited.get(`${policy}`)?.snapshot_space_max ?? null
}

/**
 * Returns a function that gives the limit on the space of a volume's snapshots in bytes, or null if
 * it has none.
 */
export function snapshotLimitsInBytes(
  state: ClusterState,
): (volume: VolumeRecord) => number | null {
  const limitOf = snapshotLimits(state)
  return volume => {
    const limit = limitOf(volume)
    return limit === null ? null : snapshotLimitBytes(limit, volume.size_bytes)
  }
}

/**
 * Describes by how much the snapshots of the volume `name` exceed their limit, and what to do about
 * it.
 */
export function describeExcess(
  name: string,
  { snapshots, limit }: Pick<Excess, 'snapshots' | 'limit'>,
) {
  const bound =
    limit === null ? 'what the nearly full pool has left' : `their limit of ${formatSize(limit)}`
  return {
    message: `the snapshots of ${name} hold ${formatSize(snapshots)}, more than ${bound}`,
    next:
      `delete some: shoal snapshot list ${name}; ` +
      `or allow more: shoal volume set ${name} --snapshot-space-max SIZE`,
  }
}

/**
 * Checks that the space of a volume's snapshots allows another scheduled one.
 * @throws ShoalError `no_space` while the leader reports that the volume's schedules must wait.
 */
export function refuseScheduledSnapshot(state: ClusterState, { id, name }: VolumeRecord): void {
  const excess = spaceReportOf(state).exceeded.find(one => one.volume === id && one.stops_schedules)
  if (!excess) return
  const { message, next } = describeExcess(name, excess)
  throw new ShoalError('no_space', message, { next })
}

/**
 * Returns the bytes that the disks of a policy can hold after redundancy. It follows from their sizes, so
 * neither a failure nor another policy changes it.
 */
export function nominalBytes(state: ClusterState, policy: PolicyRecord): number {
  const memberships = Map.groupBy(
    policy.pgs.flatMap(pg => pg.members),
    disk => disk,
  )
  const capacities = state.disks.flatMap(({ id, size_bytes, reserve_bytes }) => {
    const count = memberships.get(id)?.length
    return count
      ? [((size_bytes - reserve_bytes) * dataShards(policy) * policy.pgs.length) / count]
      : []
  })
  return capacities.length === 0 ? 0 : Math.min(...capacities)
}

/**
 * Checks that a policy has room for new or larger volumes.
 * @throws ShoalError `no_space` if `addedBytes` of volumes would exceed the policy's overcommitment.
 */
export function refuseOvercommit(state: ClusterState, policyId: number, addedBytes: number): void {
  const policy = policyById(state, policyId)
  const ratio = policySpaceLimits.get(state, `${policyId}`)?.overcommit_max
  if (ratio === undefined || addedBytes <= 0) return
  const limit = Math.floor(ratio * nominalBytes(state, policy))
  const own = state.volumes.filter(one => isActive(one) && usesPolicy(one, policyId))
  const provisioned = own.reduce((sum, one) => sum + one.size_bytes, 0)
  if (provisioned + addedBytes <= limit) return
  throw new ShoalError(
    'no_space',
    `policy ${policy.name} has no room for ${formatSize(addedBytes)} more of volumes`,
    {
      // A project's token gets this error too, so it omits what the other volumes have.
      why: `its limit on overcommitment leaves room for ${formatSize(Math.max(0, limit - provisioned))}`,
      next: `choose a smaller size, add disks, or raise the limit: shoal policy set ${policy.name} --overcommit-max RATIO`,
    },
  )
}
