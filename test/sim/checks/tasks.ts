// Checks that the outcome of each task of a backup or a restore is true, and that no task is left over.

import { isRecycled } from '../../../src/data/state.ts'
import type { RestoreRequest } from '../../../src/services/protection/backups/restoring/restore-task.ts'
import { backupsOfTask } from '../../../src/state/backup-queue.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { taskOutcomes, taskRecords, tasksOfKind } from '../../../src/state/documents/tasks.ts'
import { volumeById } from '../../../src/state/sites.ts'
import { type Cluster, type Commit, completedRestores } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'

/** Checks that the commit which completes a restore also ends its task, with the true outcome. */
export function checkRestoreOutcome(referee: Referee, commit: Commit): void {
  const { before, after } = commit
  const completed = completedRestores(commit)
  for (const one of completed) {
    const link = before.documents.find(({ key }) => key === `restore-task/${one.id}`)
    const id: string | undefined = link && JSON.parse(link.body).task
    const data = id && (taskRecords.get(before, id)?.data as { members: unknown[] } | undefined)
    if (!data) continue
    if (completed.length < data.members.length)
      referee.fail('task-outcome', `a volume of ${id} can be used before the others`)
    const wanted = completed.every(({ missing }) => missing.length === 0) ? 'done' : 'failed'
    if (taskOutcomes.get(after, id)?.state !== wanted)
      referee.fail('task-outcome', `the outcome of ${id} does not match its restore`)
  }
}

/** Checks that no restore outlives the project of one of its volumes. */
export function checkNoTaskOutlivesProject(referee: Referee, { before, after }: Commit): void {
  if (before.documents === after.documents) return
  for (const { name, prefix } of projects.all(before).values()) {
    if (projects.get(after, name)) continue
    for (const { id, data } of tasksOfKind<RestoreRequest>(after, 'restore'))
      if (data.members.some(([, volume]) => volume.startsWith(prefix)))
        referee.fail('task-project', `${id} has outlived project ${name}`)
  }
}

/**
 * Checks that a peer whose control process has hung for longer than a lease holds no task that has work
 * to do. That is one which is being undone, or has not started its restores.
 */
export function checkNoTaskHeld(referee: Referee, { state }: Cluster, hung: number): void {
  for (const { id, kind, peer, step, ending } of taskRecords.all(state).values())
    if (peer === hung && (ending || (kind.startsWith('restore') && step === 0)))
      referee.fail('task-stuck', `${id} stays with peer ${hung}, which hangs`)
}

/** Returns why a restore has not succeeded, or undefined if it has. */
export function whyUnrestored({ state }: Cluster, started: { volume: string; task?: string }) {
  const outcome = taskOutcomes.get(state, started.task!)
  if (outcome?.state === 'done') return undefined
  const id = state.volumes.find(one => one.name === started.volume)?.id
  const job = state.sites.restores.find(one => one.volume === id)
  return JSON.stringify(job?.status ?? outcome ?? 'its task has disappeared')
}

/** Checks a cluster that has settled without a finding. A backup waits while its volume is in the bin. */
export function checkNoTaskLeft(referee: Referee, { state }: Cluster): void {
  const isBusy = state.sites.restores.length > 0 || state.sites.backups.some(one => one.current)
  for (const { id, kind } of isBusy ? [] : taskRecords.all(state).values()) {
    const backups = kind === 'backup' ? backupsOfTask(state, id) : []
    const volumes = backups.map(one => volumeById(state, one.member.volume))
    if (volumes.length === 0 || !volumes.every(isRecycled))
      referee.fail('task-left', `${id} does not end`)
  }
}
