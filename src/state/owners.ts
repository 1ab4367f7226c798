// Deletes the documents of an object together with that object (docs/internals/cluster-state.md). A
// collection names its owner with `ownedBy`, and the admission adds these writes to every transaction.
import type { Command } from '../data/command.ts'
import { documentsOwnedBy, writeCommands } from '../data/documents.ts'
import type { Referent } from '../data/references.ts'
import type { ClusterState } from '../data/state.ts'
import { projects } from './documents/projects.ts'
import { deletedBy, exists, mayDelete } from './references.ts'

/**
 * Returns the command, if any, that deletes the documents of the objects which `commands` delete or create.
 * A new object must not inherit what a late job has written about an earlier one of its name. The documents
 * that `commands` write themselves are left to them.
 */
export async function ownedDeletions(
  read: () => Promise<ClusterState>,
  commands: Command[],
): Promise<Command[]> {
  const stored = commands.flatMap(storedBy)
  if (stored.length === 0 && !commands.some(mayDelete)) return []
  const state = await read()
  const owners = [
    ...commands.flatMap(one => deletedBy(state, one)),
    ...stored.filter(one => !exists(state, one)),
  ]
  const written = new Set(
    commands.flatMap(one => (one.type === 'write_documents' ? one.writes : [])).map(one => one.key),
  )
  const deletions = owners.flatMap(owner => documentsOwnedBy(state, owner))
  return writeCommands(deletions.filter(one => !written.has(one.key)))
}

/** Returns the objects that a command creates or replaces, of the kinds that have only a name. */
function storedBy(command: Command): Referent[] {
  switch (command.type) {
    case 'set_backup_target':
      return [{ kind: 'backup target', key: command.target.name }]
    case 'create_host':
      return [{ kind: 'host', key: command.host.name }]
    case 'write_documents':
      return command.writes.flatMap(({ key, body }) => {
        const name = body === null ? undefined : projects.nameIn(key)
        return name === undefined ? [] : [{ kind: 'project', key: name } as const]
      })
    default:
      return []
  }
}
