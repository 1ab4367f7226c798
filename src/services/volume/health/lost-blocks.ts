// Presents the lost blocks of each volume, those without a good replica, that the cluster state
// records (docs/internals/formats/control.md, "Scrubs"). The status and `shoal volume show --damage`
// use the result.

import type { Finding } from '../../../common/finding.ts'
import { formatSize } from '../../../common/units.ts'
import { type ClusterState, isActive, type VolumeRecord } from '../../../data/state.ts'
import { disposablePolicies } from '../../../state/documents/disposable.ts'

const blockBytes = 4096

/** A range of a volume that cannot be read. */
export interface DamageRange {
  /** Offset in the volume, in bytes. */
  offset: number
  /** Length in bytes. */
  length: number
}

/** The lost blocks of one volume. */
export interface Damage {
  ranges: DamageRange[]
  /** The ranges whose replicas differ in any layer, and whose reads fail too. */
  disputed: DamageRange[]
  /**
   * A lower bound on the lost bytes that `ranges` omits, because they did not fit into a scrub's
   * report or into the cluster state. If it is 0, `ranges` lists every known lost block.
   */
  unnamed_bytes: number
}

/**
 * Returns the lost blocks that were reported since the volume's last complete scrub began and have
 * not become readable since. The ranges are sorted and merged.
 */
export function damageOf(state: ClusterState, volume: VolumeRecord): Damage {
  const damage = state.damage.find(one => one.volume === volume.id)
  if (!damage) return { ranges: [], disputed: [], unnamed_bytes: 0 }
  const ranges = mergeRanges(damage.ranges, volume.size_bytes)
  const inOrder = (damage.disputed ?? []).toSorted((one, other) => one.first - other.first)
  const disputed = mergeRanges(inOrder, volume.size_bytes)
  return { ranges, disputed, unnamed_bytes: damage.unlisted_blocks * blockBytes }
}

/** Returns the volumes whose snapshots a clone reads, including deleted ones, the nearest first. */
export function ancestorsOf(state: ClusterState, { parent }: VolumeRecord): VolumeRecord[] {
  const found = parent && state.volumes.find(one => one.id === parent.volume)
  return found ? [found, ...ancestorsOf(state, found)] : []
}

/** Returns an error for each volume that has lost blocks, and for each whose replicas differ. */
export function lostBlockFindings(state: ClusterState): Finding[] {
  const damaged = new Set(state.damage.map(damage => damage.volume))
  if (damaged.size === 0) return []
  const volumes = state.volumes.filter(one => damaged.has(one.id) && !one.recycled)
  const disposable = disposablePolicies(state)
  return volumes.flatMap(volume => {
    const damage = damageOf(state, volume)
    const found = isActive(volume)
      ? [...findingsOf(volume, damage), ...disputeFindings(volume, damage)]
      : inheritedLoss(state, volume)
    return disposable.has(volume.policy) ? found.map(one => asDisposable(volume, one)) : found
  })
}

function asDisposable({ name, parent }: VolumeRecord, finding: Finding): Finding {
  const next = parent ? `shoal volume reset ${name}` : finding.next
  return { ...finding, health: 'ok', code: 'disposable_damaged', next }
}

function disputeFindings({ name }: VolumeRecord, { disputed }: Damage): Finding[] {
  const bytes = disputed.reduce((sum, range) => sum + range.length, 0)
  if (bytes === 0) return []
  const message = `volume ${name}: the replicas of ${formatSize(bytes)} differ, and nothing shows which one is right; reads of these blocks fail`
  const next = `bring back any disks that are down; otherwise list the ranges: shoal volume show ${name} --damage; then restore them from a backup, and delete the snapshots that contain them`
  return [{ health: 'error', code: 'replicas_differ', message, next }]
}

/**
 * Reports the lost blocks of a deleted volume that has clones. A deleted volume cannot be
 * inspected, so its lost blocks are found through its clones.
 */
function inheritedLoss(state: ClusterState, { id, name }: VolumeRecord): Finding[] {
  const clones = state.volumes.filter(one => one.parent?.volume === id).map(one => one.name)
  const message = `the deleted volume ${name} has blocks without a good replica, which its clones may fail to read`
  const next = `flatten and then scrub each clone, or delete it: shoal volume flatten ${clones[0]} --wait`
  return [{ health: 'error', code: 'blocks_lost', message, next }]
}

function findingsOf({ name, tree }: VolumeRecord, { ranges, unnamed_bytes }: Damage): Finding[] {
  const bytes = ranges.reduce((sum, range) => sum + range.length, 0)
  const lost = (message: string, next: string): Finding[] => [
    { health: 'error', code: 'blocks_lost', message: `volume ${name}: ${message}`, next },
  ]
  if (bytes > 0) {
    const size = (unnamed_bytes > 0 ? 'more than ' : '') + formatSize(bytes)
    if (tree.layers.length > 1) {
      // The record does not name the layer, so an overwrite does not clear it.
      return lost(
        `no good replica is left of ${size} of the volume or its snapshots; reads fail wherever they still contain these blocks`,
        `list the ranges: shoal volume show ${name} --damage; overwrite them and delete the snapshots that contain them, then: shoal volume scrub ${name} --wait`,
      )
    }
    return lost(
      `no good replica is left of ${size}; reads of these blocks fail`,
      `list the ranges: shoal volume show ${name} --damage; then restore them from a backup, or discard them`,
    )
  }
  if (unnamed_bytes === 0) return []
  return lost(
    'more blocks were lost than one scrub can list; reads of them may still fail',
    `find the remaining ones: shoal volume scrub ${name} --wait`,
  )
}

/** Converts blocks to bytes, and joins the ranges that touch. `lost` is sorted by its first blocks. */
function mergeRanges(
  lost: readonly { first: number; count: number }[],
  sizeBytes: number,
): DamageRange[] {
  const ranges: DamageRange[] = []
  for (const { first, count } of lost) {
    const last = ranges.at(-1)
    const offset = first * blockBytes
    const end = offset + count * blockBytes
    const isInLastBlock = end > sizeBytes && end - sizeBytes < blockBytes
    const length = (isInLastBlock ? sizeBytes : end) - offset
    if (last && last.offset + last.length >= offset)
      last.length = Math.max(last.length, offset + length - last.offset)
    else ranges.push({ offset, length })
  }
  return ranges
}
