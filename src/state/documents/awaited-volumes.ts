// Records the names of the volumes that a task will restore, and has yet to create. The admission keeps those
// names free (src/state/awaited-names.ts). A task's own record has no room for thousands of them.
import { isName } from '../../common/names.ts'
import type { DocumentWrite } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import { hasLevel } from '../../data/level.ts'
import type { ClusterState } from '../../data/state.ts'

/** That many names of the greatest length fit into a document. */
const namesPerDocument = 900

/** The lists of names, by `TASK/NUMBER`. The numbers of a task count from 0, without a gap. */
const lists = new Collection<string[]>('awaited-volumes')

/** Returns the writes that replace the names which a task awaits. `endTask` removes them. */
export function awaitVolumes(
  state: ClusterState,
  task: string,
  names: readonly string[],
): DocumentWrite[] {
  // A peer of the previous release would end the task, and leave its names.
  const held = hasLevel(state, 6) ? names.filter(isName) : []
  const writes: DocumentWrite[] = []
  for (let number = 0; ; number++) {
    const key = `${task}/${number}`
    const list = held.slice(number * namesPerDocument, (number + 1) * namesPerDocument)
    if (list.length === 0 && !lists.get(state, key)) return writes
    writes.push(lists.write(state, key, list.length > 0 ? list : undefined))
  }
}

/** Returns whether a task has recorded any names. */
export function awaitsVolumes(state: ClusterState, task: string): boolean {
  return lists.get(state, `${task}/0`) !== undefined
}

/** Returns the IDs of the tasks that await a volume of this name. */
export function tasksAwaiting(state: ClusterState, name: string): string[] {
  return [...lists.all(state)].flatMap(([key, names]) =>
    names.includes(name) ? key.slice(0, key.lastIndexOf('/')) : [],
  )
}
