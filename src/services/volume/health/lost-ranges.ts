// Presents the ranges of volumes that were lost with abandoned or salvaged placement groups
// (docs/internals/protocol.md, rules 41 and 50). A lost block in such a range fails until it is overwritten.
// The cluster state does not record those overwrites, so a range stays listed until it is cleared.

import type { Finding } from '../../../common/finding.ts'
import {
  type ClusterState,
  isActive,
  type LossRecord,
  placementsOf,
  policyById,
  type VolumeRecord,
} from '../../../data/state.ts'
import { pgOfExtent, volumeSeed } from '../../../placement/index.ts'
import { isDisposable } from '../../../state/documents/disposable.ts'
import { parentOf } from '../../../state/lookups.ts'

/** The lost parts of one volume, in bytes. */
export interface LostRanges {
  /** The first 1,000 ranges, in order. */
  ranges: { offset: number; length: number }[]
  /** The size of all ranges. */
  bytes: number
}

const blockBytes = 4096
const rangesMax = 1_000
const namesMax = 10

/** Returns the ranges that `losses` have taken from the volume, or from the snapshots that it reads. */
export function lostRangesOf(
  state: ClusterState,
  volume: VolumeRecord,
  losses: readonly LossRecord[] = state.losses,
): LostRanges {
  const lost: LostRanges = { ranges: [], bytes: 0 }
  for (const { offset, length } of lostExtents(state, volume, losses)) {
    lost.bytes += length
    const last = lost.ranges.at(-1)
    if (last && last.offset + last.length === offset) last.length += length
    else if (lost.ranges.length < rangesMax) lost.ranges.push({ offset, length })
  }
  return lost
}

/** Returns the active volumes that have at least one lost range. */
export function volumesWithLosses(
  state: ClusterState,
  losses: readonly LossRecord[] = state.losses,
): VolumeRecord[] {
  if (losses.length === 0) return []
  return state.volumes.filter(one => isActive(one) && !lostExtents(state, one, losses).next().done)
}

/**
 * Returns a notice about the volumes that have permanently lost ranges. The cluster can do no more
 * about them, so it counts as healthy.
 */
export function lostRangeFindings(state: ClusterState): Finding[] {
  const damaged = volumesWithLosses(state)
  // A reset ends the loss of a clone's own blocks, but not that of the blocks which it inherits.
  const isResettable = (volume: VolumeRecord) => {
    const source = isDisposable(state, volume) ? parentOf(state, volume)?.volume : undefined
    return source !== undefined && lostRangesOf(state, source).bytes === 0
  }
  return [...Map.groupBy(damaged, isResettable)].map(([isReset, volumes]): Finding => {
    const names = volumes.map(volume => volume.name)
    const more = names.length > namesMax ? ` and ${names.length - namesMax} more` : ''
    const message = `parts of ${names.slice(0, namesMax).join(', ')}${more} were given up, and fail to read until they are overwritten`
    if (isReset)
      return {
        health: 'ok',
        code: 'disposable_damaged',
        message,
        next: `shoal volume reset ${names[0]}`,
      }
    const next =
      `list them: shoal volume show ${names[0]} --damage; after restoring what you need: ` +
      `shoal volume clear-lost ${names[0]}`
    return { health: 'ok', code: 'ranges_lost', message, next }
  })
}

function* lostExtents(state: ClusterState, volume: VolumeRecord, losses: readonly LossRecord[]) {
  const parts = sourcesOf(state, volume).flatMap(source =>
    placementsOf(source).flatMap(({ lineage, policy }) =>
      losses.flatMap(loss => {
        const size = sizesOf(loss).get(lineage)
        if (size === undefined) return []
        const { pg_count } = policyById(state, policy)
        return [{ seed: volumeSeed(BigInt(source.id)), pg_count, pgs: new Set(loss.pgs), size }]
      }),
    ),
  )
  // All policies have the same extent size.
  const extentBytes = policyById(state, volume.policy).blocks_per_extent * blockBytes
  const end = Math.min(volume.size_bytes, Math.max(0, ...parts.map(part => part.size)))
  for (let offset = 0; offset < end; offset += extentBytes) {
    const isLost = ({ seed, pg_count, pgs, size }: (typeof parts)[number]) =>
      offset < size && pgs.has(pgOfExtent(seed, offset / extentBytes, pg_count))
    if (parts.some(isLost)) yield { offset, length: Math.min(extentBytes, end - offset) }
  }
}

const sizeCache = new WeakMap<LossRecord, ReadonlyMap<number, number>>()

/**
 * Returns the sizes in a loss record, keyed by lineage. They are cached, because a loss may name
 * every volume, and each of those looks itself up in it.
 */
function sizesOf(loss: LossRecord): ReadonlyMap<number, number> {
  if (!sizeCache.has(loss)) sizeCache.set(loss, new Map(loss.lineages))
  return sizeCache.get(loss)!
}

function sourcesOf(state: ClusterState, volume: VolumeRecord): VolumeRecord[] {
  const parent = parentOf(state, volume)
  return parent ? [volume, ...sourcesOf(state, parent.volume)] : [volume]
}
