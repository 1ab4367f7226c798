// The task of the backups of one instant, and the changes of its record (docs/internals/backups.md).
// `BackupWriter` has the jobs of its step, and the commit that ends the last member ends the task.

import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { BackupStep, Command } from '../../../../data/command.ts'
import { type BackupJobRecord, type ClusterState, isActive } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import {
  type BackupMember,
  type BackupTaskData,
  backupsOfTask,
  jobRecord,
  type QueuedBackup,
} from '../../../../state/backup-queue.ts'
import { endTask, taskRecords } from '../../../../state/documents/tasks.ts'
import { volumeWithId } from '../../../../state/lookups.ts'
import { volumeById } from '../../../../state/sites.ts'
import { jobsWait } from '../../../tasks/job-status.ts'
import type { Step, TaskKind, Wait } from '../../../tasks/task-kind.ts'
import { noteLeftovers } from './leftovers.ts'

/** Returns the kind of task that takes backups. */
export function backupTask(
  { cluster }: { cluster: ClusterPort },
  jobs: NonNullable<Step<BackupTaskData>['jobs']>,
): TaskKind<BackupTaskData> {
  return {
    name: 'backup',
    listedAs: (state, { pending, target }) =>
      pending.map(({ volume }) => `backup-${volumeWithId(state, volume)?.name}@${target}`),
    steps: [
      {
        title: 'uploading',
        waitsFor,
        jobs,
        undo: ({ id, complete }) =>
          cluster.change(state => {
            const { target, pending } = taskRecords.get(state, id)!.data as BackupTaskData
            return [
              ...backupsOfTask(state, id).flatMap(one => releaseSnapshot(state, one)),
              ...pending.flatMap(member => noteLeftovers(state, target, member)),
              ...complete(state),
            ]
          }),
      },
    ],
    cancellation: () => 'the earlier backups stay',
  }
}

function waitsFor(state: ClusterState, _: BackupTaskData, id: string): Wait | undefined {
  const jobs = backupsOfTask(state, id).map(one => jobOf(state, one))
  const volumes = jobs.map(job => volumeById(state, job.volume))
  if (jobs.length === 0 || volumes.some(isActive)) return jobsWait('uploading', jobs)
  return { state: 'blocked', message: 'waiting while its volume is in the recycle bin' }
}

/** Returns the command that applies a step to the record that holds the snapshots of a job. */
export function backupStep(
  { volume, target }: Pick<BackupJobRecord, 'volume' | 'target'>,
  change: BackupStep,
): Command {
  return { type: 'change_backup', volume, target, change }
}

/** Returns a backup as `state` has it, or undefined if it has ended or has another snapshot. */
export function reread(state: ClusterState, { task, member }: QueuedBackup) {
  return backupsOfTask(state, task.id).find(one => one.member.identity === member.identity)
}

/** Returns the write that changes the member of a backup. */
export function changeMember(
  state: ClusterState,
  { task, member }: QueuedBackup,
  changes: Partial<BackupMember>,
): Write {
  const pending = task.data.pending.map(one =>
    one.volume === member.volume ? { ...one, ...changes } : one,
  )
  return taskRecords.write(state, task.id, { ...task, data: { ...task.data, pending } })
}

/** Returns the writes that complete a backup, whose snapshot has the name `snapshot`. */
export function completeBackup(state: ClusterState, backup: QueuedBackup, snapshot: string) {
  const finish = backupStep(keyOf(backup), { step: 'finish', identity: backup.member.identity })
  return [finish, ...removeMember(state, backup, snapshot)]
}

/** Returns the writes that cancel one backup. The others of its group continue. */
export function cancelBackup(state: ClusterState, backup: QueuedBackup): Write[] {
  return [
    ...releaseSnapshot(state, backup),
    ...noteLeftovers(state, backup.task.data.target, backup.member),
    ...removeMember(state, backup, null),
  ]
}

/** `completedAs` is the name of the complete backup, or null for a cancelled one. */
function removeMember(
  state: ClusterState,
  { task, member }: QueuedBackup,
  completedAs: string | null,
): Write[] {
  const pending = task.data.pending.filter(one => one.volume !== member.volume)
  const data: BackupTaskData = { ...task.data, pending }
  if (completedAs === null) data.is_partial = true
  if (pending.length > 0) return [taskRecords.write(state, task.id, { ...task, data })]
  if (data.is_partial) return endTask(state, task, { state: 'cancelled' })
  const result = { target: data.target, snapshot: completedAs }
  return endTask(state, task, { state: 'done', result })
}

function releaseSnapshot(state: ClusterState, backup: QueuedBackup): Write[] {
  const { member, snapshot } = backup
  const job = jobOf(state, backup)
  const isRunning = job.current?.identity === member.identity
  const isRestarting = member.phase !== undefined && job.current === null
  const writes: Write[] = []
  if (isRunning || isRestarting) writes.push(backupStep(job, { step: 'cancel' }))
  if (snapshot && !isRunning)
    writes.push({ type: 'delete_snapshots', snapshots: [[member.volume, snapshot.id]] })
  return writes
}

function keyOf({ task, member }: QueuedBackup) {
  return { volume: member.volume, target: task.data.target }
}

function jobOf(state: ClusterState, backup: QueuedBackup): BackupJobRecord {
  return jobRecord(state, keyOf(backup))
}
