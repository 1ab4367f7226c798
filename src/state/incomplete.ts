// Decides whether a volume is incomplete: an import, a stream, a restore or the first transfer of a mirror
// has not finished filling it. Such a volume has the state `incomplete`, and nothing may copy it.

import { importLabel } from '../common/labels.ts'
import { isUnfinishedImport } from '../common/unfinished-imports.ts'
import type { Command } from '../data/command.ts'
import type { ClusterState, VolumeRecord } from '../data/state.ts'

/** Returns the test for incomplete volumes. Its cost per volume is constant. */
export function incompleteIn({ sites }: ClusterState): (volume: VolumeRecord) => boolean {
  const isEmpty = ({ state }: (typeof sites.mirrors)[number]) =>
    state.role === 'secondary' && state.base === null
  const filled = new Set([
    ...sites.restores.filter(one => !one.is_done).map(one => one.volume),
    ...sites.mirrors.filter(isEmpty).flatMap(one => one.volumes),
  ])
  return volume => filled.has(volume.id) || isUnfinishedImport(volume)
}

/** Returns the command that removes the mark of an unfinished import. */
export function unmark(volume: number): Command {
  return { type: 'set_labels', volume, snapshot: null, changes: { [importLabel]: null } }
}
