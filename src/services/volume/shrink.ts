// Implements `shoal volume resize --shrink` (docs/internals/snapshots.md). It checks through the volume's
// head that the end holds no data, and belongs to no file system or partition table. The cluster accepts the
// new size only if the volume has not been attached since.

import { ShoalError } from '../../common/errors.ts'
import { formatExactSize, formatSize } from '../../common/units.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, SnapshotRecord, VolumeRecord } from '../../data/state.ts'
import type { Commit } from '../../data/transaction.ts'
import { contentOf, contentStartBytes } from '../../filesystems/content-size.ts'
import { refuseIfAttached } from '../../state/exports/held-elsewhere.ts'
import { findVolume, fullName, parentOf, type VolumeInState } from '../../state/lookups.ts'
import { backupSchedulesIn, jobBuildingOn, titleOf } from '../../state/schedules/records.ts'
import { mergedStacks } from './snapshots/exclusive-space.ts'
import { refuseIfConverting } from './snapshots/guards.ts'
import type { Transfers } from './transfers/transfers.ts'
import { checkSize } from './volumes.ts'

const blockBytes = 4096

/** A request to shrink a volume to `size` bytes. */
export interface ShrinkRequest {
  name: string
  size: number
  /** Whether the operator vouches that content of an unknown format fits. */
  force: boolean
  signal: AbortSignal
}

/**
 * Reduces a volume to `size` bytes.
 * @throws ShoalError `would_lose_data` if there is data or a file system beyond that, or may be; `busy` if the volume is in use;
 *   `refused` if a snapshot is larger.
 */
export async function shrinkVolume(
  { cluster, transfers }: { cluster: ClusterPort; transfers: Pick<Transfers, 'findData'> },
  { name, size, force, signal }: ShrinkRequest,
): Promise<VolumeInState> {
  const state = await cluster.state()
  const volume = findVolume(state, name)
  if (checkSize(size, volume.block_size) === volume.size_bytes) return { state, volume }
  if (size > volume.size_bytes)
    throw new ShoalError('bad_request', `${name} is smaller than ${formatSize(size)}`, {
      next: 'omit --shrink',
    })
  refuseIfAttached(state, volume)
  refuseIfConverting(state, volume)
  refuseLargerLayers(state, volume, size)
  const found = await transfers.findData(volume.id, size, contentStartBytes, signal)
  const { offset, start, generation } = found
  const content = contentOf(start, volume.block_size)
  if (content && content.bytes > size) {
    throw new ShoalError('would_lose_data', `${name} holds ${content.title} that does not fit`, {
      why: `it needs ${formatExactSize(content.bytes)}, and would be unusable in ${formatExactSize(size)}`,
      next: 'shrink it first with its own tools; or copy the data to a smaller volume',
    })
  }
  if (offset !== null) {
    throw new ShoalError('would_lose_data', `${name} holds data beyond ${formatSize(size)}`, {
      why: `the first such block is at byte ${offset}`,
      next: `shrink what uses that range and ${discardAdvice(volume, size)}; or copy the data to a smaller volume`,
    })
  }
  if (!content && !force && start.some(byte => byte !== 0)) {
    throw new ShoalError('would_lose_data', `the content of ${name} may not fit`, {
      why: 'Shoal cannot tell the size of its format, as with LUKS or the data of an application',
      next: `make sure that it fits in ${formatExactSize(size)}, and add --force`,
    })
  }
  return cluster.change(now => {
    const current = findVolume(now, name)
    if (current.id !== volume.id)
      throw new ShoalError('not_found', `volume ${name} has just been renamed or deleted`)
    refuseLargerLayers(now, current, size)
    return {
      writes: { type: 'shrink_volume', volume: volume.id, size_bytes: size, generation },
      reply: ({ state }: Commit) => ({ state, volume: findVolume(state, name) }),
    }
  })
}

/**
 * Returns advice on how to empty the part of a volume beyond `size`. A discard frees only whole
 * blocks, so neither end of the range may lie within one.
 */
function discardAdvice({ name, size_bytes }: VolumeRecord, size: number): string {
  const roundUp = (bytes: number) => Math.ceil(bytes / blockBytes) * blockBytes
  const discard = `discard it, as with blkdiscard --offset ${roundUp(size)}`
  const steps = [
    size_bytes % blockBytes !== 0 && `run shoal volume resize ${name} ${roundUp(size_bytes)}B`,
    discard,
    size % blockBytes !== 0 && `shrink the volume to ${roundUp(size)}B`,
  ]
  return steps.filter(Boolean).join(', then ')
}

/**
 * Refuses to shrink a volume below one of its snapshots or its parent. A merge covers only the size
 * of the volume, so no other layer may reach beyond it.
 */
function refuseLargerLayers(state: ClusterState, volume: VolumeRecord, size: number): void {
  const own = volume.tree.snapshots.map(snapshot => ({ volume, snapshot }))
  const larger = [parentOf(state, volume), ...own].find(
    one => one && one.snapshot.size_bytes > size,
  )
  if (larger) {
    const name = fullName(larger)
    const remove = removalOf(state, volume, larger.snapshot)
    throw new ShoalError('refused', `snapshot ${name} is larger than ${formatSize(size)}`, {
      next: `choose at least ${formatExactSize(larger.snapshot.size_bytes)}, or first: ${larger.volume === volume ? remove : `shoal volume flatten ${volume.name}`}`,
    })
  }
  if (mergedStacks(volume.tree, () => true).some(stack => stack.length > 1)) {
    throw new ShoalError('busy', `the deleted snapshots of ${volume.name} are still being merged`, {
      next: `wait for: shoal task show merge-${volume.name}`,
    })
  }
}

/**
 * Returns the advice on how to remove a snapshot that prevents shrinking. A schedule would replace the
 * base of its next backup by a snapshot that is just as large.
 */
function removalOf(state: ClusterState, volume: VolumeRecord, snapshot: SnapshotRecord): string {
  if (snapshot.state === 'deleted') return 'flatten its clones'
  const remove = `shoal snapshot delete ${fullName({ volume, snapshot })}`
  const job = jobBuildingOn(state, volume, snapshot)
  if (!job) return remove
  const titles = backupSchedulesIn(state)(job).map(one => titleOf(state, one))
  const removals = titles.map(title => `shoal schedule remove ${title}`).join('; ')
  return `${removals}; ${remove}; add the schedule again after the resize`
}
