// Turns the volume of an import whose data is complete into an ordinary one (docs/internals/imports.md).
// The task of an import and the transfer of a local import both end with these steps.

import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { importLabel } from '../../../common/labels.ts'
import type { Random } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import { type ClusterState, snapshotsOf, type VolumeRecord } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { unmark } from '../../../state/incomplete.ts'
import { cutGroup, deleteIfPresent, newIdentity } from '../snapshots/cut.ts'

/** A failure to take the snapshot discards a whole import or stream, so it is worth a long wait. */
export const cutTimeoutMs = 120_000

/** Keeps the content of a volume as the snapshot `name`, in place of one that an earlier attempt has taken. */
export async function snapshotImport(
  { cluster, clock, random }: { cluster: ClusterPort; clock: Clock; random: Random },
  volume: VolumeRecord,
  name: string,
): Promise<void> {
  const earlier = snapshotsOf(volume).find(one => one.name === name)
  if (earlier) await cluster.change(deleteIfPresent(volume.id, earlier.id))
  const snapshots = [{ volume: volume.id, name, identity: newIdentity(random) }]
  await cutGroup(
    cluster,
    { type: 'begin_snapshots', snapshots, keep_ms: null, lock_ms: null, schedule_ms: null },
    { clock, timeoutMs: cutTimeoutMs, signal: new AbortController().signal },
  )
}

/**
 * Returns the commands that give a volume its final name, and remove its mark.
 * @throws ShoalError `exists` if another volume has taken that name.
 */
export function completeImport(state: ClusterState, volume: VolumeRecord): Command[] {
  const name = volume.labels[importLabel]!
  if (volume.name === name) return [unmark(volume.id)]
  if (!volumeNamed(state, name))
    return [{ type: 'rename_volume', volume: volume.id, name }, unmark(volume.id)]
  throw new ShoalError('exists', `another command has created ${name} during this import`, {
    next: `rename ${name}, and repeat the import`,
  })
}
