// Begins backups, for the operator and for the schedules. One commit begins the snapshots and writes their
// task, so a backup has the data of that moment even if its target is down (docs/internals/backups.md).
import { systemRandom } from '../../../../common/random.ts'
import type { DocumentWrite } from '../../../../data/command.ts'
import type { ClusterState, VolumeRecord } from '../../../../data/state.ts'
import type { BackupMember, BackupTaskData } from '../../../../state/backup-queue.ts'
import {
  type NewTask,
  newTaskId,
  otherNames,
  startTask,
  taskOutcomes,
} from '../../../../state/documents/tasks.ts'
import { backupName } from '../format/layout.ts'

/** The options of the backups of one instant, and on whose behalf they are taken. */
export type BackupRequest = Pick<BackupTaskData, 'target' | 'is_full' | 'limit'> &
  Pick<NewTask<unknown>, 'peer' | 'prefix' | 'is_automatic'>

/** Backups whose snapshots have not begun yet. */
export interface NewBackups {
  task: string
  snapshot: string
  /** Returns the writes for the commit that begins these snapshots. */
  writes: (state: ClusterState, snapshots: readonly BackupMember[]) => DocumentWrite[]
}

/** Returns a name for the snapshots of backups that are taken at the cluster time `nowMs`. */
export function newBackupName(nowMs: number): string {
  return backupName(nowMs, systemRandom.hex(2))
}

/** Returns the task for the backups of `volumes`, whose snapshots get the name `snapshot`. */
export function newBackups(
  volumes: readonly Pick<VolumeRecord, 'name'>[],
  snapshot: string,
  { target, is_full, limit, ...starter }: BackupRequest,
  group_size = volumes.length,
): NewBackups {
  const { name } = volumes[0]!
  const id = newTaskId(`backup-${name}@${target}`)
  const title = `the backup of ${name}${volumes.length > 1 ? ' and its group' : ''} to ${target}`
  const names = otherNames(
    id,
    volumes.map(one => `backup-${one.name}@${target}`),
  )
  const writes: NewBackups['writes'] = (state, snapshots) => {
    const pending = snapshots.map(({ volume, identity, phase }) => ({ volume, identity, phase }))
    const data = { target, snapshot, group_size, is_full, limit, pending }
    return [
      startTask(state, {
        id,
        kind: { name: 'backup' },
        title,
        data,
        destinations: [],
        ...starter,
        ...names,
      }),
      // Snapshots that the cluster has aborted are begun again, and their task may have ended meanwhile.
      ...(taskOutcomes.get(state, id) ? [taskOutcomes.write(state, id, undefined)] : []),
    ]
  }
  return { task: id, snapshot, writes }
}
