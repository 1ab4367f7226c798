// Counts the redundancy of a PG. Every replica counts, but the members of an erasure-coded PG count
// once per position, because a leaving member holds the same shards as its successor. Placement, the
// reconciler and the health checks all count through this module.

/** The part of a PG's record that determines its redundancy. `Disk` is the type of a disk ID. */
export interface PgMembership<Disk> {
  readonly members: readonly Disk[]
  /** The position of each member, in the same order; absent or empty under replication. */
  readonly positions?: readonly number[] | undefined
  readonly in_sync: readonly Disk[]
  /** The members that are out of sync or invalid. `full` marks an invalid one. */
  readonly out?: readonly { readonly disk: Disk; readonly full: boolean }[]
}

/** Whether the members of the PG hold shards rather than replicas. */
export function hasShards(pg: Pick<PgMembership<unknown>, 'positions'>): boolean {
  return pg.positions !== undefined && pg.positions.length > 0
}

/** Returns the position of a member, or -1 for any other disk. Each replica has its own. */
export function memberPosition<Disk>(pg: PgMembership<Disk>, disk: Disk): number {
  const at = pg.members.indexOf(disk)
  return pg.positions?.[at] ?? at
}

/** Counts the distinct positions of `disks`, which must be members of the PG. */
export function countPositions<Disk>(pg: PgMembership<Disk>, disks: readonly Disk[]): number {
  return hasShards(pg) ? new Set(disks.map(disk => memberPosition(pg, disk))).size : disks.length
}

/** Counts the positions that have an in-sync member, whether or not it is usable. */
export function countInSync<Disk>(pg: PgMembership<Disk>): number {
  return countPositions(pg, pg.in_sync)
}

/**
 * Counts the positions that have a valid in-sync member which `isAvailable` accepts. Reads need as
 * many as the policy has data shards, and writes need `min_in_sync`.
 */
export function countUsable<Disk>(
  pg: PgMembership<Disk>,
  isAvailable: (disk: Disk) => boolean,
): number {
  // Each description of a volume comes here for every PG, so the usual case allocates nothing.
  if (!pg.out?.length && !hasShards(pg) && pg.in_sync.every(isAvailable)) return pg.in_sync.length
  const isUsable = (disk: Disk) => isAvailable(disk) && !needsFullRebuild(pg, disk)
  return countPositions(pg, pg.in_sync.filter(isUsable))
}

/** Whether the PG would still be readable after the loss of any one of its usable members. */
export function canLoseMember<Disk>(
  pg: PgMembership<Disk>,
  dataShards: number,
  isAvailable: (disk: Disk) => boolean,
): boolean {
  return countUsable(pg, isAvailable) > dataShards
}

/**
 * Whether the disk's data is invalid and must be rebuilt in full. This can be true even of an
 * in-sync member that the PG cannot do without, if its store lost writes.
 */
export function needsFullRebuild<Disk>(pg: Pick<PgMembership<Disk>, 'out'>, disk: Disk): boolean {
  return pg.out?.some(one => one.disk === disk && one.full) === true
}

/**
 * Whether `shoal volume recover` has left the PG with fewer than `dataShards` positions, and all of
 * those are usable. Members then join without enough sources, and mark what they lack as lost.
 */
export function isRecovering<Disk>(
  pg: PgMembership<Disk>,
  dataShards: number,
  isAvailable: (disk: Disk) => boolean,
): boolean {
  const inSync = countInSync(pg)
  return hasShards(pg) && inSync < dataShards && countUsable(pg, isAvailable) === inSync
}

/**
 * Returns the disk of the only present in-sync replica of a PG if it is unverified, and otherwise null.
 * That replica may be an old image, so it waits for the absent ones (docs/internals/protocol.md, rule 57).
 */
export function loneUnverifiedReplica(
  pg: PgMembership<number>,
  isPresent: (disk: number) => boolean,
  isUnverified: (disk: number) => boolean,
): number | null {
  if (hasShards(pg) || pg.in_sync.length < 2) return null
  const present = pg.in_sync.filter(disk => isPresent(disk) && !needsFullRebuild(pg, disk))
  return present.length === 1 && isUnverified(present[0]!) ? present[0]! : null
}
