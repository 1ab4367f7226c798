// Tells the backups of a volume from those of an earlier volume of its name (docs/internals/backups.md). A
// volume begins a lineage, unless it continues that of the backup from which it was restored.
import { isSameHistory, type Origin } from '../../../../common/lineage.ts'
import { tiersOf } from '../../../../common/retention.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { DocumentWrite } from '../../../../data/command.ts'
import type { ClusterState, VolumeRecord } from '../../../../data/state.ts'
import { inheritedLineages, lineageOf } from '../../../../state/documents/backup-records.ts'
import { isRehearsing } from '../../../../state/documents/cluster-restore.ts'
import { lockOfTarget, obligations, type Term } from '../../../../state/schedules/obligations.ts'
import { volumeById } from '../../../../state/sites.ts'
import type { Archive } from '../format/archive.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import { type BackupId, writerOf } from '../format/layout.ts'
import { Owners } from './owners.ts'

/** Returns what the next backup of a volume will state. */
export function originOfVolume(
  state: ClusterState,
  { id }: VolumeRecord,
): Origin & { lineage: string } {
  return { lineage: lineageOf(state, id), cluster_id: state.cluster_id.slice(0, 8), volume_id: id }
}

/** Returns what a backup states. */
export function originOfBackup({ lineage, chain, manifest }: Entry): Origin {
  return { lineage, cluster_id: writerOf(chain), volume_id: manifest?.volume_id ?? null }
}

/** Returns the chains of `all` that hold a backup of another history than that of `origin`. */
export function foreignChains(all: readonly Entry[], origin: Origin): Set<string> {
  const isForeign = (members: Entry[]) => {
    const confirmed = members.filter(isConfirmed)
    const judged = confirmed.length > 0 ? confirmed : members.filter(one => one.manifest)
    return judged.some(one => !isSameHistory(originOfBackup(one), origin))
  }
  const chains = [...Map.groupBy(all, one => one.chain)]
  return new Set(chains.filter(([, members]) => isForeign(members)).map(([chain]) => chain))
}

/**
 * Makes a volume continue the lineage of the backup whose content it has got. If it replaces a volume that
 * is gone, it is also owed the backups that this had.
 */
export async function inheritLineage(
  cluster: ClusterPort,
  archive: Archive,
  source: BackupId,
  volume: number,
): Promise<void> {
  const all = await archive.backups(source.volume)
  const entry = all.findLast(
    one => one.chain === source.chain && one.sequence <= source.sequence && one.lineage,
  )
  if (!entry) return
  await cluster.change(state => [
    ...inheritedObligation(state, archive.name, entry, volume),
    inheritedLineages.write(state, String(volume), entry.lineage!, volume),
  ])
}

/**
 * Returns the write that expects the schedules which a backup records for the volume restored from it. The
 * cluster has no other record of them after a purge, or if it is a new one.
 */
function inheritedObligation(
  state: ClusterState,
  target: string,
  backup: Entry,
  id: number,
): DocumentWrite[] {
  const { retention = [] } = backup.manifest ?? {}
  const lineage = backup.lineage!
  const isReplacement =
    volumeById(state, id).name === backup.volume && !new Owners(state).originalOf(backup)
  if (!isReplacement || retention.length === 0 || !isConfirmed(backup)) return []
  if (isRehearsing(state, target, writerOf(backup.chain))) return []
  const isKnown = [...obligations.all(state)].some(
    ([key, one]) => key === `${id}` || one.lineage === lineage,
  )
  if (isKnown) return []
  const terms = retention.map(
    (rules): Term => ({
      ...{ state: 'current', schedule: rules.name ?? null, target },
      ...{ every_ms: rules.every_ms, at: rules.at ?? null, time_zone: rules.time_zone ?? 'UTC' },
      ...{ keep: tiersOf(rules), keep_min: rules.keep_min ?? null },
      ...lockOfTarget(state, target),
    }),
  )
  const obligation = { names: [backup.volume], lineage, steps: state.clock.steps, terms }
  return [obligations.write(state, String(id), obligation)]
}
