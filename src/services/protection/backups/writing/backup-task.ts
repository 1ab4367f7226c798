// The task that keeps the outcome of a requested backup (docs/internals/tasks.md). `BackupWriter` does the
// work, and notes each success in the commit that ends its run.

import type { Command } from '../../../../data/command.ts'
import { isUpgraded } from '../../../../data/level.ts'
import type { BackupJobRecord, ClusterState, VolumeRecord } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import { idleJob, unfinishedSnapshots } from '../../../../state/backup-queue.ts'
import {
  endTask,
  newTaskId,
  startTask,
  type TaskRecord,
  taskRecords,
  tasksOfKind,
} from '../../../../state/documents/tasks.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import { snapshotWith } from '../../../../state/sites.ts'
import { CancelledElsewhere, type TaskKind, type Wait } from '../../../tasks/task-kind.ts'
import type { SiteContext } from '../../jobs/job.ts'
import { jobsWait } from '../../jobs/job-wait.ts'

/** The data of the task's record. */
interface BackupRequest {
  target: string
  /** The name of the backups. It changes if a run has to start over with a new snapshot. */
  snapshot: string
  /** The ID of the requested snapshots. A backup of a later one fulfils the request too. */
  snapshot_id: number
  /** The IDs of the volumes whose backups are not complete yet. */
  pending: number[]
}

/** Returns the kind of task that follows the backups of one request. */
export function backupTask({ cluster }: Pick<SiteContext, 'cluster'>): TaskKind<BackupRequest> {
  return {
    name: 'backup',
    onlyFollows: true,
    steps: [
      {
        title: 'uploading',
        waitsFor,
        run: async ({ data }) => {
          if (data.pending.length > 0) throw new CancelledElsewhere()
        },
        undo: ({ data }) => cluster.change(state => cancellationOf(state, data)),
      },
    ],
    cancellation: () => 'the earlier backups stay',
    result: resultOf,
  }
}

/**
 * Starts the task for the queued `snapshot` of some volumes, and returns its ID. At the previous level it
 * returns null, because a peer of that release would not note its success.
 */
export function followBackups(
  { cluster, selfId }: SiteContext,
  wanted: { volumes: VolumeRecord[]; target: string; snapshot: string },
  prefix: string | null,
): Promise<string | null> {
  const { volumes, target, snapshot } = wanted
  const { name } = volumes[0]!
  const id = newTaskId(`backup-${name}@${target}`)
  const title = `the backup of ${name}${volumes.length > 1 ? ' and its group' : ''} to ${target}`
  return cluster.change(state => {
    if (!isUpgraded(state)) return { writes: [], reply: () => null }
    const taken = volumes.flatMap(one => volumeWithId(state, one.id)?.tree.snapshots ?? [])
    const snapshot_id = taken.find(one => one.name === snapshot)?.id ?? 0
    // A small backup may be complete already.
    const isComplete = (volume: number) => jobOf(state, volume, target).base?.name === snapshot
    const pending = volumes.map(one => one.id).filter(volume => !isComplete(volume))
    const data: BackupRequest = { target, snapshot, snapshot_id, pending }
    const task = { id, kind: 'backup', title, data, peer: selfId()!, prefix }
    return { writes: startTask(state, task), reply: (): string | null => id }
  })
}

/** Returns the writes that tell the tasks which wait for the running backup of `job` that it is complete. */
export function noteBackedUp(state: ClusterState, { volume, target }: BackupJobRecord): Write[] {
  const { current } = jobOf(state, volume, target)
  const record = volumeWithId(state, volume)
  const finished = record && snapshotWith(record, current?.identity)
  if (!finished) return []
  const isWaiting = ({ data }: TaskRecord<BackupRequest>) =>
    data.target === target && data.pending.includes(volume) && data.snapshot_id <= finished.id
  return tasksOfKind<BackupRequest>(state, 'backup')
    .filter(isWaiting)
    .flatMap(task => {
      const pending = task.data.pending.filter(one => one !== volume)
      const data = { ...task.data, pending, snapshot: finished.name }
      return pending.length > 0
        ? taskRecords.write(state, task.id, { ...task, data })
        : endTask(state, task, { state: 'done', result: resultOf(data) })
    })
}

function resultOf({ target, snapshot }: BackupRequest) {
  return { target, snapshot }
}

function jobOf({ sites }: ClusterState, volume: number, target: string): BackupJobRecord {
  const job = sites.backups.find(one => one.volume === volume && one.target === target)
  return job ?? idleJob(volume, target)
}

/** Returns the jobs that still have to upload the requested snapshot, or a later one. */
function jobsOf(state: ClusterState, data: BackupRequest): BackupJobRecord[] {
  return data.pending
    .filter(volume => volumeWithId(state, volume))
    .map(volume => jobOf(state, volume, data.target))
    .filter(job => job.request || requestedOf(state, job, data))
}

function requestedOf(state: ClusterState, job: BackupJobRecord, data: BackupRequest) {
  return unfinishedSnapshots(state, job).find(one => one.id >= data.snapshot_id)
}

function waitsFor(state: ClusterState, data: BackupRequest): Wait | undefined {
  return jobsWait('uploading', jobsOf(state, data))
}

/** Cancels only the requested backups, and not those before or after them in their queues. */
function cancellationOf(state: ClusterState, data: BackupRequest): Command[] {
  return jobsOf(state, data).flatMap((job): Command[] => {
    const { volume, target, current } = job
    const snapshot = requestedOf(state, job, data)
    return snapshot && snapshot.identity !== current?.identity
      ? [{ type: 'delete_snapshots', snapshots: [[volume, snapshot.id]] }]
      : [{ type: 'change_backup', volume, target, change: { step: 'cancel' } }]
  })
}
