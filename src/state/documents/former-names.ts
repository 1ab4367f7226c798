// The names that volumes had before they were renamed. By them, `shoal apply` recognizes an outdated file.
import { ShoalError } from '../../common/errors.ts'
import type { Command } from '../../data/command.ts'
import { Collection, writeCommands } from '../../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'

/** The most former names of a volume, which keeps them within the size of a document. */
const namesMax = 500

/** The former names of each volume, oldest first. The key is the volume's ID. */
export const formerNames = new Collection<string[]>('former-names')

/**
 * Returns the commands that record a rename to `to`.
 * @throws ShoalError `refused` if the volume has had too many names. None is ever forgotten.
 */
export function recordRename(
  state: ClusterState,
  { id, name }: Pick<VolumeRecord, 'id' | 'name'>,
  to: string,
): Command[] {
  const names = [...(formerNames.get(state, `${id}`) ?? []), name].filter(one => one !== to)
  if (names.length > namesMax) {
    throw new ShoalError('refused', `${name} has already had ${namesMax} other names`, {
      next: `choose one of those, or clone it: shoal volume clone ${name} ${to}`,
    })
  }
  return writeCommands([formerNames.write(state, `${id}`, names, id)])
}
