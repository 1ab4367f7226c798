// Finds the volume to which each backup of a group belongs now, as a pure function. The operator names only
// one member of a rollback, and the others may have been renamed or replaced since the backup.
import { ShoalError } from '../../../../common/errors.ts'
import { isSameHistory } from '../../../../common/lineage.ts'
import { type ClusterState, isActive, type VolumeRecord } from '../../../../data/state.ts'
import { volumeNamed } from '../../../../data/state-delta.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import type { Entry } from '../format/catalog.ts'
import { clusterTag, fullName } from '../format/layout.ts'
import { originOfBackup, originOfVolume } from '../history/lineages.ts'

/**
 * Returns the present name of the volume that each of the group's `backups` is rolled back into. That is
 * the volume of the backup's name if it continues the backup's history, and otherwise the renamed original.
 * Unrelated volumes are accepted only if they have replaced the whole group, as after `shoal apply` in a
 * new cluster. `checkName` may refuse a name before an error reveals it.
 * @throws ShoalError `conflict` if an unrelated volume has the name of a member.
 */
export function presentNames(
  state: ClusterState,
  target: string,
  backups: readonly Entry[],
  checkName: (name: string) => void,
): string[] {
  const owners = backups.map(one => successorOf(state, one) ?? originalOf(state, one))
  for (const owner of owners) if (owner) checkName(owner.name)
  const isWhollyReplaced = owners.every(owner => owner === undefined)
  return backups.map((backup, at) => {
    const owner = owners[at]
    const namesake = volumeNamed(state, backup.volume)
    if (!namesake || isWhollyReplaced) return owner?.name ?? backup.volume
    // Members may have swapped their names.
    const isMember = owners.includes(namesake)
    if (owner && isMember) return owner.name
    // Without a manifest, only its name links a backup to a volume.
    if (!backup.manifest && !isMember) return backup.volume
    throw unrelatedError(fullName(target, backup), namesake, owner)
  })
}

/** Returns the volume that has the name of a backup, if it is the original or was restored from it. */
function successorOf(state: ClusterState, backup: Entry): VolumeRecord | undefined {
  const namesake = volumeNamed(state, backup.volume)
  if (!namesake) return undefined
  const isRelated = isSameHistory(originOfBackup(backup), originOfVolume(state, namesake))
  return isRelated ? namesake : undefined
}

/** Returns the volume from which a backup was taken, unless it is deleted or in another cluster. */
function originalOf(state: ClusterState, { chain, manifest }: Entry): VolumeRecord | undefined {
  if (manifest?.volume_id === undefined || !chain.includes(clusterTag(state.cluster_id)))
    return undefined
  const volume = volumeWithId(state, manifest.volume_id)
  return volume && isActive(volume) ? volume : undefined
}

function unrelatedError(
  backup: string,
  { name }: VolumeRecord,
  original: VolumeRecord | undefined,
): ShoalError {
  const adopt = `to overwrite ${name}: shoal backup restore ${backup} ${name} --rollback --wait`
  const spare = original ? `to roll back ${original.name} instead, rename ${name}; ` : ''
  return new ShoalError('conflict', `${name} is not the volume that was backed up with the group`, {
    why: original
      ? `that volume is now named ${original.name}`
      : 'that volume no longer exists, and another one has its name',
    next: `${spare}${adopt}; then repeat this command`,
  })
}
