// Decides whether backups under one name continue one history (docs/internals/backups.md). The cluster and
// the CLI both choose backups, and so share these pure functions.

/** The volume from which a backup was taken. */
export interface Origin {
  /**
   * The ID of the volume's history, which a volume shares with those that were restored from it.
   * Null if the manifest is damaged.
   */
  lineage: string | null
  /** The first 8 digits of the ID of its cluster. */
  cluster_id: string
  /** The ID of the volume that was backed up, or null for a backup of release 1.0. */
  volume_id: number | null
}

/**
 * Returns the lineage (the ID of a backup history) that a new volume begins. Release 1.0 recorded
 * no volume ID, for which 0 stands.
 */
export function newLineage(writer: string, volumeId: number): string {
  return `${writer}-${volumeId}`
}

/**
 * Returns whether two backups continue the same history: they have the same lineage, or are of the
 * same volume, whose lineage a rollback may have changed.
 */
export function isSameHistory(one: Origin, other: Origin): boolean {
  const isSameVolume = one.cluster_id === other.cluster_id && one.volume_id === other.volume_id
  return one.lineage === other.lineage || (one.volume_id !== null && isSameVolume)
}

/** Returns why the backup of this full name is not restored as `name`, which a volume of another history has. */
export function unrelatedNamesake(backup: string, name: string): string {
  return `another volume has this name; delete it, or: shoal backup restore ${backup} ${name} --rollback`
}

/**
 * Returns the last backup that the newest of `all` would displace, if that newest one has no claim
 * to the volume's name. `all` is ordered oldest first. A name belongs to the history of its oldest
 * backup, until a later one takes it over.
 */
export function displacedBackup<T extends Origin>(all: readonly T[]): T | undefined {
  const known = all.filter(one => one.lineage !== null)
  let holder = known[0]
  for (const one of known) if (mayFollow(one, holder!)) holder = one
  return holder === known.at(-1) ? undefined : holder
}

/**
 * Returns whether the backup `one` may take the name over from `holder`. Only a volume that was
 * created after that of `holder`, and not from a backup, is suspect. The age of the backups cannot
 * decide alone: retention deletes those of the live volume, and keeps those of a mistaken one.
 */
function mayFollow(one: Origin, holder: Origin): boolean {
  return isSameHistory(one, holder) || wasRestored(one) || isOlderVolume(one, holder)
}

/**
 * Returns whether a backup is of a restored volume. Only a restore or a rollback gives a volume
 * another lineage than the one that it was created with.
 */
function wasRestored({ lineage, cluster_id, volume_id }: Origin): boolean {
  return volume_id !== null && lineage !== newLineage(cluster_id, volume_id)
}

/**
 * Returns whether the same cluster created the volume of `one` before that of `other`. A cluster
 * assigns its IDs in ascending order.
 */
function isOlderVolume(one: Origin, other: Origin): boolean {
  if (one.volume_id === null || other.volume_id === null) return false
  return one.cluster_id === other.cluster_id && one.volume_id < other.volume_id
}
