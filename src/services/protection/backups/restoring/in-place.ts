// Plans the restore of a backup into an existing volume (docs/internals/backups.md), as a pure function.
// The cluster reserves the volume, and returns it to a snapshot of its content if the restore is cancelled.

import { ShoalError } from '../../../../common/errors.ts'
import { isSnapshotName, parseSnapshotName, timeStamp } from '../../../../common/names.ts'
import type { Random } from '../../../../common/random.ts'
import { formatSize } from '../../../../common/units.ts'
import {
  type ClusterState,
  type InPlaceRestore,
  isEncrypted,
  snapshotsOf,
  type VolumeRecord,
} from '../../../../data/state.ts'
import { refuseIfAttached } from '../../../../state/exports/held-elsewhere.ts'
import { refuseIfReceiving } from '../../../../state/exports/transfer-exports.ts'
import { plaintextError } from '../../../../state/keys.ts'
import { findVolume } from '../../../../state/lookups.ts'
import { endRestoreAdvice } from '../../../../state/restore-advice.ts'
import { newIdentity } from '../../../volume/snapshots/cut.ts'
import { refuseIfConverting } from '../../../volume/snapshots/guards.ts'

/** What a backup needs of the volume that receives it. `size` is in bytes. */
export interface Content {
  size: number
  /** Undefined if no manifest can be read. */
  block_size: number | undefined
  /**
   * Whether the backup must be restored with encryption: its volume was encrypted, and the operator
   * has not accepted a copy in the clear.
   */
  needsKey: boolean
}

/**
 * Plans a rollback of the volume `name`, or the new snapshot `name` if that is `VOLUME@SNAPSHOT`.
 * @throws ShoalError `not_found`; `exists` for the snapshot; `busy` if the volume is in use; `conflict` if
 *   it is mirrored, or does not fit the backup.
 */
export function planInPlace(
  state: ClusterState,
  name: string,
  content: Content,
  { nowMs, random }: { nowMs: number; random: Random },
): { volume: VolumeRecord; in_place: InPlaceRestore } {
  const parsed = isSnapshotName(name) ? parseSnapshotName(name) : { volume: name, snapshot: null }
  const volume = findVolume(state, parsed.volume)
  refuseInUse(state, volume)
  refuseUnfit(volume, content)
  if (snapshotsOf(volume).some(one => one.name === parsed.snapshot))
    throw new ShoalError('exists', `snapshot ${name} already exists`, {
      next: 'choose another name',
    })
  const planned = (name: string) => ({ name, identity: newIdentity(random) })
  const saved = planned(`before-restore-${timeStamp(nowMs)}-${random.hex(2)}`)
  return {
    volume,
    in_place: { saved, result: parsed.snapshot === null ? null : planned(parsed.snapshot) },
  }
}

function refuseInUse(state: ClusterState, volume: VolumeRecord): void {
  const { id, name } = volume
  const mirror = state.sites.mirrors.find(one => one.volumes.includes(id))
  if (mirror) {
    throw new ShoalError('conflict', `${name} belongs to mirror ${mirror.name}`, {
      why: 'the mirror would send a volume that is only partly restored',
      next: 'restore into a new volume, or delete the mirror first',
    })
  }
  const earlier = state.sites.restores.find(one => one.volume === id)
  if (earlier) {
    const message = earlier.is_done
      ? `the last restore of ${name} was incomplete`
      : `${name} is being restored`
    const dismissal = `end that first: shoal backup cancel ${name}`
    const next = earlier.is_done ? dismissal : endRestoreAdvice(state, id)
    throw new ShoalError('busy', message, { next })
  }
  refuseIfReceiving(state, volume)
  refuseIfAttached(state, volume)
  refuseIfConverting(state, volume)
}

function refuseUnfit(volume: VolumeRecord, { size, block_size, needsKey }: Content): void {
  const { name } = volume
  if (size > volume.size_bytes) {
    throw new ShoalError('conflict', `${name} is smaller than the backup of ${formatSize(size)}`, {
      next: `shoal volume resize ${name} ${size}`,
    })
  }
  if (block_size !== undefined && block_size !== volume.block_size) {
    throw new ShoalError('conflict', `${name} and the backup have different block sizes`, {
      next: 'restore into a new volume',
    })
  }
  if (needsKey && !isEncrypted(volume)) throw plaintextError('the original of the backup', name)
}
