// Decides whether a volume is incomplete: an import, a stream, a restore or the first transfer of a mirror
// has not finished filling it. Such a volume has the state `incomplete`, and nothing may copy it.
// Whatever fills a volume through an export marks it with a label. The cluster itself reserves the others.

import { importLabel } from '../common/labels.ts'
import { isMarkedIncomplete } from '../common/unfinished-imports.ts'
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
  return volume => filled.has(volume.id) || isMarkedIncomplete(volume)
}

/** Returns the command that removes the mark of an incomplete volume. */
export function unmark(volume: number): Command {
  return { type: 'set_labels', volume, snapshot: null, changes: { [importLabel]: null } }
}
