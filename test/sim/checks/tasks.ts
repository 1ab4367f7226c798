// Checks that the outcome of each task of a backup or a restore is true, and that no task is left over.
import { taskOutcomes, taskRecords } from '../../../src/state/documents/tasks.ts'
import { type Cluster, type Commit, completedRestores } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'

/** Checks that the commit which completes the only restore of a task also records its success. */
export function checkRestoreOutcome(referee: Referee, commit: Commit): void {
  const { before, after } = commit
  for (const one of completedRestores(commit)) {
    const link = before.documents.find(({ key }) => key === `restore-task/${one.id}`)
    const id: string | undefined = link && JSON.parse(link.body).task
    const data = id && (taskRecords.get(before, id)?.data as { members: unknown[] } | undefined)
    if (!data || data.members.length > 1) continue
    const isDone = taskOutcomes.get(after, id)?.state === 'done'
    if (isDone !== (one.missing.length === 0))
      referee.fail('task-outcome', `the outcome of ${id} does not match its restore`)
  }
}

/** Checks a cluster that has settled without a finding. */
export function checkNoTaskLeft(referee: Referee, { state }: Cluster): void {
  const isBusy = state.sites.restores.length > 0 || state.sites.backups.some(one => one.current)
  for (const id of isBusy ? [] : taskRecords.all(state).keys())
    referee.fail('task-left', `${id} does not end`)
}
