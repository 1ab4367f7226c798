// Converts the backups that cluster level 4 has queued in the labels of their snapshots into tasks
// (docs/internals/backups.md). This release runs no backup until then.
import { backupLabels, scheduleLabel } from '../../../../common/labels.ts'
import type { Command } from '../../../../data/command.ts'
import { writeCommands, writesPerCommandMax } from '../../../../data/documents.ts'
import type { BackupJobRecord, ClusterState, SnapshotRecord } from '../../../../data/state.ts'
import { type BackupMember, idleJob, queueOfJob } from '../../../../state/backup-queue.ts'
import { backupJobId, volumeById } from '../../../../state/sites.ts'
import { snapshottedVolumes } from '../../../../state/volume-subsets.ts'
import { type BackupRequest, newBackups } from './queue.ts'

/** The identity of a snapshot that a job has lost, and not replaced yet. */
const lostIdentity = '0'.repeat(32)

interface OldBackup extends Omit<BackupRequest, 'peer'> {
  member: BackupMember
  name: string
  groupSize: number
}

/** Returns the commands that write the tasks of some backups. Each job keeps its base and its upload. */
export function convertBackupQueue(state: ClusterState): Command[] {
  const hasTask = ({ target, member }: OldBackup) =>
    queueOfJob(state, { volume: member.volume, target }).some(
      one => one.member.identity === member.identity,
    )
  const instantOf = ({ target, name, groupSize, member }: OldBackup) =>
    `${target}/${name}/${groupSize > 1 ? '' : member.volume}`
  const left = [...startedBackups(state), ...waitingBackups(state)].filter(one => !hasTask(one))
  const instants = [...Map.groupBy(left, instantOf).values()].slice(0, writesPerCommandMax)
  const writes = instants.flatMap(backups => {
    const { member: _, name, groupSize, ...request } = backups[0]!
    const members = backups.map(one => one.member)
    const volumes = members.map(one => volumeById(state, one.volume))
    const tasks = newBackups(volumes, name, { ...request, peer: state.voters[0]! }, groupSize)
    return tasks.writes(state, members)
  })
  return writeCommands(writes)
}

function startedBackups(state: ClusterState): OldBackup[] {
  return state.sites.backups.flatMap(({ volume, target, current, request }) => {
    const options = current?.request ?? request
    if (!options) return []
    const identity = current?.identity ?? lostIdentity
    const member = { volume, identity, phase: 'started' } as const
    const { snapshots } = volumeById(state, volume).tree
    const snapshot = snapshots.find(one => one.identity === identity)
    if (snapshot) return { ...backupOf(snapshot, target, member), ...options }
    return { target, ...options, member, name: current?.name ?? '', groupSize: 1 }
  })
}

function waitingBackups(state: ClusterState): OldBackup[] {
  const jobs = new Map(state.sites.backups.map(job => [backupJobId(job), job]))
  return snapshottedVolumes(state).flatMap(({ id: volume, tree }) =>
    tree.snapshots.flatMap(snapshot => {
      const target = state.sites.targets.find(
        one => one.name === snapshot.labels[backupLabels.target],
      )?.name
      if (target === undefined) return []
      const job = jobs.get(backupJobId({ volume, target })) ?? idleJob(volume, target)
      const member = { volume, identity: snapshot.identity }
      return isWaiting(snapshot, job) ? backupOf(snapshot, target, member) : []
    }),
  )
}

/** A snapshot keeps its labels when its backup ends. It is then the base of its job, or has an expiry. */
function isWaiting(snapshot: SnapshotRecord, { base, current }: BackupJobRecord): boolean {
  const hasStarted = [base?.identity, current?.identity].includes(snapshot.identity)
  return snapshot.state !== 'deleted' && snapshot.expires_ms === null && !hasStarted
}

function backupOf(
  { name, labels }: SnapshotRecord,
  target: string,
  member: BackupMember,
): OldBackup {
  return {
    target,
    member,
    name,
    groupSize: Number(labels[backupLabels.groupSize]) || 1,
    is_full: backupLabels.full in labels,
    limit: Number(labels[backupLabels.limit]) || null,
    ...(scheduleLabel in labels && { is_automatic: true }),
  }
}
