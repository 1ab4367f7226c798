// Keeps the names of unfinished imports and restores free. A driver that creates volumes on demand would
// otherwise give out an empty one while the data of that name is arriving. The admission applies this rule.
import { ShoalError } from '../common/errors.ts'
import { importLabel } from '../common/labels.ts'
import { partialName } from '../common/unfinished-imports.ts'
import type { Command } from '../data/command.ts'
import type { ClusterState } from '../data/state.ts'
import { volumeNamed } from '../data/state-delta.ts'
import { tasksAwaiting } from './documents/awaited-volumes.ts'
import { taskRecords, tasksOfKind } from './documents/tasks.ts'

/**
 * Checks the names of the volumes that `commands` create.
 * @throws ShoalError `busy` if an import or a restore will give one of them to its volume.
 */
export async function refuseAwaitedNames(
  commands: Command[],
  readState: () => Promise<ClusterState>,
): Promise<void> {
  for (const name of commands.flatMap(newNamesOf)) {
    const state = await readState()
    refuseImported(state, name)
    refuseRestored(state, name)
  }
}

function newNamesOf(command: Command): string[] {
  if (command.type === 'clone_snapshot') return command.names
  const isEmpty = command.type === 'create_volume' && !(importLabel in (command.labels ?? {}))
  return isEmpty ? [command.name] : []
}

function refuseRestored(state: ClusterState, name: string): void {
  // The first step of each such task starts its restores.
  const task = tasksAwaiting(state, name)
    .map(id => taskRecords.get(state, id))
    .find(one => one?.step === 0 && !one.ending)
  if (!task || volumeNamed(state, name)) return
  throw new ShoalError('busy', `${task.title} has yet to restore ${name}`, {
    why: `a new ${name} would not have the restored data`,
    next: `wait for it, or cancel it: shoal task cancel ${task.id}`,
  })
}

function refuseImported(state: ClusterState, name: string): void {
  // A task creates its volume only once it has downloaded the image.
  const task = tasksOfKind<{ volume: string }>(state, 'import').find(
    one => one.data.volume === name,
  )
  const partial = volumeNamed(state, partialName(name))
  if (!task && partial?.labels[importLabel] !== name) return
  throw new ShoalError('busy', `the import of ${name} has not finished`, {
    why: `a new ${name} would not have the imported data`,
    next: task
      ? `wait for it, or cancel it: shoal task cancel ${task.id}`
      : `wait for "shoal volume import ${name}" or run it again; or give it up: shoal volume delete ${partialName(name)}`,
  })
}
