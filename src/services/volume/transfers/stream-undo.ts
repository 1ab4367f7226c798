// Undoes the streams that were interrupted, however they ended (docs/internals/formats/backup.md). Before
// a stream writes, one commit marks its volume as incomplete and records the undo. Both belong to the
// volume, so they outlive the export and the peer. `Sessions` calls this.
import type { Clock } from '../../../common/clock.ts'
import { outageCodes, toShoalError } from '../../../common/errors.ts'
import { importLabel } from '../../../common/labels.ts'
import { streamMark } from '../../../common/unfinished-imports.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { Collection } from '../../../data/documents.ts'
import {
  type ClusterState,
  isActive,
  snapshotsOf,
  type Undo,
  type VolumeRecord,
} from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import { isTransferExport } from '../../../state/exports/transfer-exports.ts'
import { unmark } from '../../../state/incomplete.ts'
import { exportsOfVolume, volumeWithId } from '../../../state/lookups.ts'

/** How to undo a stream, and the ID of the peer that receives it. */
interface Receipt extends Undo {
  peer: number
}

/**
 * The stream that is filling a volume, by the ID of that volume. Unlike a label, no request can
 * write one.
 */
const receipts = new Collection<Receipt>('stream-undo')

/** How long a peer waits before it repeats an undo that has failed, such as for a lack of space. */
const retryMs = 60_000

/** Returns the writes that must commit before `peer` writes a stream to a volume. */
export function beginStream(state: ClusterState, id: number, peer: number, undo: Undo): Write[] {
  const volume = volumeWithId(state, id)
  if (!volume || !isActive(volume) || hasEnd(volume, undo)) return []
  const receipt = receipts.write(state, `${id}`, { ...undo, peer }, id)
  // The volume of a full stream is created with its mark.
  if (importLabel in volume.labels) return [receipt]
  const changes = { [importLabel]: streamMark }
  return [{ type: 'set_labels', volume: id, snapshot: null, changes }, receipt]
}

/** Returns the writes that make a volume usable again, once it holds a whole snapshot. */
export function endStream(state: ClusterState, id: number): Write[] {
  return [unmark(id), receipts.write(state, `${id}`, undefined)]
}

/** Undoes the streams of this peer that have ended, and as the leader those of lost peers. */
export class StreamUndo {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #selfId: () => number | null
  /** The monotonic time of the last failure, by the ID of the volume. */
  readonly #failedMs = new Map<number, number>()

  constructor(cluster: ClusterPort, clock: Clock, selfId: () => number | null) {
    this.#cluster = cluster
    this.#clock = clock
    this.#selfId = selfId
  }

  /**
   * Undoes all streams that this peer is responsible for.
   * @throws ShoalError if one fails. Its volume stays incomplete, and the next calls skip it for a minute.
   */
  async sweep(): Promise<void> {
    const state = await this.#cluster.state()
    for (const [key, { peer }] of receipts.all(state)) {
      const id = Number(key)
      const isOwn = peer === this.#selfId() || (state.is_leader && isLost(state, peer))
      const sinceMs = this.#clock.monotonicMs() - (this.#failedMs.get(id) ?? -Infinity)
      if (isOwn && sinceMs >= retryMs) await this.undo(id)
    }
  }

  /** Undoes the stream of the volume `id`, unless it is still running. */
  async undo(id: number): Promise<void> {
    await this.#cluster.change(state => fenceIfLost(state, id))
    try {
      await this.#cluster.change(state => undoWrites(state, id))
      this.#failedMs.delete(id)
    } catch (thrown) {
      if (!outageCodes.includes(toShoalError(thrown).code))
        this.#failedMs.set(id, this.#clock.monotonicMs())
      throw thrown
    }
  }
}

function isLost(state: ClusterState, peer: number): boolean {
  return !state.peers.some(one => one.id === peer && one.state !== 'down')
}

function hasEnd(volume: VolumeRecord, { to }: Undo): boolean {
  return snapshotsOf(volume).some(one => one.name === to)
}

function isReceiving(state: ClusterState, id: number): boolean {
  return exportsOfVolume(state, id).some(isTransferExport)
}

function fenceIfLost(state: ClusterState, id: number): Write[] {
  const peer = receipts.get(state, `${id}`)?.peer
  const held = volumeWithId(state, id)?.attachments.find(one => one.peer === peer)
  if (!held || !isLost(state, held.peer) || !isReceiving(state, id)) return []
  const { generation } = held
  return [{ type: 'fence_attachment', volume: id, generation, reason: 'ordered', head_epoch: null }]
}

function undoWrites(state: ClusterState, id: number): Write[] {
  const receipt = receipts.get(state, `${id}`)
  const volume = volumeWithId(state, id)
  if (!receipt || !volume || isReceiving(state, id)) return []
  const forget = receipts.write(state, `${id}`, undefined)
  // The operator has deleted the volume, or has removed its mark in order to use it.
  if (!isActive(volume) || !(importLabel in volume.labels)) return [forget]
  // The stream is complete, and only its last commit is missing.
  if (hasEnd(volume, receipt)) return endStream(state, id)
  // A peer of release 3.0 lets a driver attach a marked volume, and a rollback would discard its writes.
  if (volume.attachments.length > 0) return [forget]
  const { base } = receipt
  if (base === null) return [forget, { type: 'delete_volume', volume: id }]
  if (!snapshotsOf(volume).some(one => one.id === base)) return [forget]
  return [{ type: 'rollback_volume', volume: id, snapshot: base }, ...endStream(state, id)]
}
