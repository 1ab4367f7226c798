// Records the names under which a restore would refuse the newest backup as that of a new volume
// (docs/internals/backups.md), so that the operator learns of it before a disaster. Each backup and each
// deletion checks its name.
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { ClusterState, VolumeRecord } from '../../../../data/state.ts'
import { reusedNames } from '../../../../state/documents/backup-records.ts'
import type { Archive } from '../format/archive.ts'
import { displacedIn } from './selection.ts'

/** Records or clears the name of a volume that has just been backed up. A new record causes one event. */
export async function checkReuse(
  cluster: ClusterPort,
  archive: Archive,
  { id, name }: Pick<VolumeRecord, 'id' | 'name'>,
): Promise<void> {
  if (!displacedIn(await archive.backups(name))) return recheckReuse(cluster, archive, name)
  const where = `${archive.name}/${name}`
  const message = `${where} has backups of an earlier volume, so a restore needs @SNAPSHOT and --all skips it; compare them with "shoal backup list -o wide", and delete them when they are no longer needed`
  if (reusedNames.get(await cluster.state(), where) === id) return
  await cluster.change(reusedNames.edit(where, () => id, id))
  await cluster.recordEvent({
    severity: 'warn',
    code: 'backup_name_reused',
    subject: `backup target ${archive.name}`,
    message,
  })
}

/** Clears the record of `name` if a restore would accept its newest backup again. */
export async function recheckReuse(
  cluster: ClusterPort,
  archive: Archive,
  name: string,
): Promise<void> {
  const where = `${archive.name}/${name}`
  if (reusedNames.get(await cluster.state(), where) === undefined) return
  if (displacedIn(await archive.backups(name))) return
  await cluster.change(reusedNames.edit(where, () => undefined))
}

/** Returns the records of `state` that also hold for `archive`, which is the new place of its target. */
export async function reusedAfterMove(
  state: ClusterState,
  archive: Archive,
): Promise<Map<string, number>> {
  const kept = new Map<string, number>()
  for (const [where, id] of reusedNames.all(state)) {
    const [target, name] = where.split('/')
    if (target === archive.name && displacedIn(await archive.backups(name!))) kept.set(where, id)
  }
  return kept
}
