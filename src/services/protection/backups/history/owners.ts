// Says whose a backup is (docs/internals/backups.md). A backup is filed under a name, which can pass to
// another volume, as a prefix can to another project. Its manifest has the identities of both.

import { ShoalError } from '../../../../common/errors.ts'
import { type ClusterState, isActive, isIntact, type VolumeRecord } from '../../../../data/state.ts'
import { volumeNamed } from '../../../../data/state-delta.ts'
import { inheritedLineages } from '../../../../state/documents/backup-records.ts'
import { type Project, projectLookup } from '../../../../state/documents/projects.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import type { Entry } from '../format/catalog.ts'
import { writerOf } from '../format/layout.ts'
import type { BackupSelector } from './selection.ts'

/** Relates backups to the volumes and projects of one state. */
export class Owners {
  readonly #state: ClusterState
  readonly #projectOf: (name: string) => Project | undefined
  /** The volumes that were restored from a backup, by the lineage that they continue. */
  readonly #heirs: Map<string | null, VolumeRecord[]>

  constructor(state: ClusterState) {
    this.#state = state
    this.#projectOf = projectLookup(state)
    const lineages = inheritedLineages.all(state)
    const heirs = [...lineages.keys()].flatMap(id => this.#intact(Number(id)) ?? [])
    this.#heirs = Map.groupBy(heirs, one => lineages.get(String(one.id))!)
  }

  /** Returns the volume of which the backup was taken, or else one that was restored from its backups. */
  volumeOf(backup: Entry): VolumeRecord | undefined {
    return this.originalOf(backup) ?? this.#heirs.get(backup.lineage)?.[0]
  }

  /** Returns the existing volume of which the backup was taken, unless that has the name `name`. */
  renamedFrom(name: string, backup: Entry): VolumeRecord | undefined {
    const original = this.originalOf(backup)
    return original && isActive(original) && original.name !== name ? original : undefined
  }

  /** Returns the backups that a token with this prefix may read. Null stands for any other caller. */
  readableWith(prefix: string | null, backups: Entry[]): Entry[] {
    if (prefix === null) return backups
    const project = this.#projectOf(prefix)
    const isWithin = (volume: VolumeRecord) => volume.name.startsWith(prefix)
    return backups.filter(backup => {
      const original = this.originalOf(backup)
      const isFiledWithin = backup.volume.startsWith(prefix)
      // A volume that is renamed into the project brings its backups, but not another project's data.
      const wasInProject = backup.manifest?.project ?? this.#projectOf(backup.volume)
      if (original) return isWithin(original) && (isFiledWithin || !wasInProject)
      if (!isFiledWithin) return false
      // A project from before release 3.0 has no ID, and neither have its earlier backups.
      const isSameProject =
        project?.id === undefined ||
        (this.#isOwn(backup) && backup.manifest?.project?.id === project.id)
      return isSameProject || this.#heirs.get(backup.lineage)?.some(isWithin)
    })
  }

  /** Returns the project that may read a backup, and pays for it. */
  projectOf(backup: Entry): Project | undefined {
    const project = this.#projectOf(this.originalOf(backup)?.name ?? backup.volume)
    return project && this.readableWith(project.prefix, [backup]).length > 0 ? project : undefined
  }

  /** Returns the volume of which the backup was taken, unless that has been purged. */
  originalOf(backup: Entry): VolumeRecord | undefined {
    const id = backup.manifest?.volume_id
    return id !== undefined && this.#isOwn(backup) ? this.#intact(id) : undefined
  }

  #isOwn(backup: Entry): boolean {
    return this.#state.cluster_id.slice(0, 8) === writerOf(backup.chain)
  }

  #intact(id: number): VolumeRecord | undefined {
    const volume = volumeWithId(this.#state, id)
    return volume && isIntact(volume) ? volume : undefined
  }
}

/**
 * Refuses to take the backups of a renamed volume for those of the volume that has its former name now.
 * @throws ShoalError `conflict`.
 */
export function refuseOfRenamed(
  state: ClusterState,
  { target, volume }: BackupSelector,
  backups: readonly Entry[],
): void {
  if (!volumeNamed(state, volume)) return
  const owners = new Owners(state)
  const renamed = backups.map(one => owners.renamedFrom(volume, one)).find(Boolean)
  if (!renamed) return
  throw new ShoalError(
    'conflict',
    `${target}/${volume} has backups of the volume that is now ${renamed.name}`,
    {
      next: `find the one that you mean with "shoal backup list ${target}/${volume}", and name it: ${target}/${volume}@SNAPSHOT`,
    },
  )
}
