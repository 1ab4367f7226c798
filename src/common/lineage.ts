// Decides whether backups under one name continue one history (decision 0126). The cluster and the CLI both
// choose backups, and so share these pure functions.

/** The volume from which a backup was taken. */
export interface Origin {
  /** The same for a volume and for those that were restored from it. Null if the manifest is damaged. */
  lineage: string | null
  /** The first 8 digits of the ID of its cluster. */
  cluster_id: string
  /** Null for a backup of release 1.0. */
  volume_id: number | null
}

/** Returns whether both are of one lineage, or of one volume, whose lineage a rollback may have changed. */
export function isSameHistory(one: Origin, other: Origin): boolean {
  const isSameVolume = one.cluster_id === other.cluster_id && one.volume_id === other.volume_id
  return one.lineage === other.lineage || (one.volume_id !== null && isSameVolume)
}

/**
 * A name belongs to the history of its oldest backup. If the newest of `all`, which are ordered, is of another
 * one, this returns the last backup that it would displace.
 */
export function displacedBackup<T extends Origin>(all: readonly T[]): T | undefined {
  const known = all.filter(one => one.lineage !== null)
  const last = known.findLast(one => isSameHistory(one, known[0]!))
  return last === known.at(-1) ? undefined : last
}
