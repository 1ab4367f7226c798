// Reads the queue of backups, which consists of the records of their tasks (docs/internals/backups.md). The
// commit that begins the snapshots of a request or a schedule also writes their task.

import type { Command } from '../data/command.ts'
import type { BackupJobRecord, ClusterState, SnapshotRecord } from '../data/state.ts'
import { type TaskRecord, taskRecords, tasksOfKind } from './documents/tasks.ts'
import { volumeWithId } from './lookups.ts'
import { backupJobId } from './sites.ts'

/** The backups of one instant to one target: the data of a task of the kind `backup`. */
export interface BackupTaskData {
  target: string
  /** The name of the snapshots. A member that starts over gets another, and so leaves its group. */
  snapshot: string
  /** The number of volumes whose snapshots were taken together. */
  group_size: number
  is_full: boolean
  /** The highest rate of all members together, in bytes per second. */
  limit: number | null
  /** The members that are neither complete nor cancelled. */
  pending: BackupMember[]
  /** Set once a member has been cancelled. */
  is_partial?: true
}

/** The backup of one volume within a task. */
export interface BackupMember {
  volume: number
  /** The identity of its snapshot. */
  identity: string
  /**
   * Absent while it waits in the queue. Once `started`, it gets a new snapshot if it loses its own. Once
   * `uploaded`, its manifest may be written at any time, so a cancellation must leave its data alone.
   */
  phase?: 'started' | 'uploaded' | undefined
  /** The name of the volume at the start, under which the target has its parts. */
  name?: string
}

/** A backup that has not ended. Only one that has started can lack its snapshot. */
export interface QueuedBackup {
  task: TaskRecord<BackupTaskData>
  member: BackupMember
  snapshot: SnapshotRecord | undefined
}

type JobKey = Pick<BackupJobRecord, 'volume' | 'target'>
type Membership = Omit<QueuedBackup, 'snapshot'>

/** A cache of the members of all tasks by the ID of their job, for each list of documents. */
const indexes = new WeakMap<object, Map<string, Membership[]>>()

function membersByJob(state: ClusterState): Map<string, Membership[]> {
  const source = taskRecords.source(state)
  if (!indexes.has(source)) {
    const all = tasksOfKind<BackupTaskData>(state, 'backup').flatMap(task =>
      task.data.pending.map(member => ({ task, member })),
    )
    const jobOf = ({ task, member }: Membership) =>
      backupJobId({ volume: member.volume, target: task.data.target })
    indexes.set(source, Map.groupBy(all, jobOf))
  }
  return indexes.get(source)!
}

/** A member ends with its snapshot, unless it has started and its job still wants a backup. */
function unlessEnded(state: ClusterState, { task, member }: Membership): QueuedBackup[] {
  const volume = volumeWithId(state, member.volume)
  const found = volume?.tree.snapshots.find(
    one => one.identity === member.identity && one.state !== 'deleted',
  )
  // A snapshot that its job has released has an expiry.
  const snapshot = found?.expires_ms === null ? found : undefined
  if (snapshot) return [{ task, member, snapshot }]
  const job = member.phase && jobRecord(state, { volume: member.volume, target: task.data.target })
  return job?.request || job?.current ? [{ task, member, snapshot }] : []
}

/** Returns the backups of the task with this ID that have not ended. It reads no other task. */
export function backupsOfTask(state: ClusterState, id: string): QueuedBackup[] {
  const task = taskRecords.get(state, id) as TaskRecord<BackupTaskData> | undefined
  return task?.data.pending.flatMap(member => unlessEnded(state, { task, member })) ?? []
}

/** Returns the backups that a job has yet to finish, in the order of their snapshots. */
export function queueOfJob(state: ClusterState, job: JobKey): QueuedBackup[] {
  return (membersByJob(state).get(backupJobId(job)) ?? [])
    .flatMap(one => unlessEnded(state, one))
    .sort((one, other) => (one.snapshot?.id ?? 0) - (other.snapshot?.id ?? 0))
}

/** Returns the snapshot that a job is uploading, and then those that wait. The last may still be pending. */
export function unfinishedSnapshots(state: ClusterState, job: JobKey): SnapshotRecord[] {
  return queueOfJob(state, job).flatMap(one => one.snapshot ?? [])
}

/** Returns the backups of a volume to all targets that have not ended. */
export function backupsOfVolume(state: ClusterState, volume: number): QueuedBackup[] {
  return state.sites.targets.flatMap(({ name }) => queueOfJob(state, { volume, target: name }))
}

/** Returns the record that a job would have before its first backup. */
export function idleJob(volume: number, target: string): BackupJobRecord {
  const status = { progress: null, error: null }
  return { volume, target, schedule: null, request: null, base: null, current: null, status }
}

/** A cache of the records of the jobs by their ID, for each list of them. */
const jobIndexes = new WeakMap<BackupJobRecord[], Map<string, BackupJobRecord>>()

/** Returns the record of a job, or else an idle one. */
export function jobRecord({ sites }: ClusterState, { volume, target }: JobKey): BackupJobRecord {
  const { backups } = sites
  if (jobIndexes.get(backups)?.size !== backups.length)
    jobIndexes.set(backups, new Map(backups.map(job => [backupJobId(job), job])))
  return jobIndexes.get(backups)!.get(backupJobId({ volume, target })) ?? idleJob(volume, target)
}

/** Returns whether a job has a backup to upload. One that the previous release runs has no task. */
export function hasWork(state: ClusterState, job: BackupJobRecord): boolean {
  return job.current !== null || queueOfJob(state, job).length > 0
}

/** Returns the records of all backup jobs, and an idle one for each job that only has a queue so far. */
export function backupJobs(state: ClusterState): BackupJobRecord[] {
  const jobs = new Map(state.sites.backups.map(job => [backupJobId(job), job]))
  const targets = new Set(state.sites.targets.map(one => one.name))
  for (const [id, [first]] of membersByJob(state)) {
    const job = idleJob(first!.member.volume, first!.task.data.target)
    if (!jobs.has(id) && targets.has(job.target) && hasWork(state, job)) jobs.set(id, job)
  }
  return [...jobs.values()]
}

/** Returns whether a command writes the task of a backup. */
export function writesBackupTask(command: Command): boolean {
  if (command.type !== 'write_documents') return false
  return command.writes.some(
    ({ key, body }) => body && taskRecords.nameIn(key) && JSON.parse(body).kind === 'backup',
  )
}
