// Tells the backups of a volume from those of an earlier volume of its name (docs/internals/backups.md). A
// volume begins a lineage, unless it continues that of the backup from which it was restored.
import { isSameHistory, type Origin } from '../../../common/lineage.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, VolumeRecord } from '../../../data/state.ts'
import { inheritedLineages, lineageOf } from '../../../state/documents/backup-records.ts'
import type { Archive } from './archive.ts'
import { type Entry, isConfirmed } from './catalog.ts'
import { type BackupId, writerOf } from './layout.ts'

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

/** Makes a volume continue the lineage of the backup whose content it has got. */
export async function inheritLineage(
  cluster: ClusterPort,
  archive: Archive,
  source: BackupId,
  volume: number,
): Promise<void> {
  const all = await archive.backups(source.volume)
  const { lineage } =
    all.findLast(
      one => one.chain === source.chain && one.sequence <= source.sequence && one.lineage,
    ) ?? {}
  if (lineage) await cluster.change(inheritedLineages.edit(String(volume), () => lineage, volume))
}
