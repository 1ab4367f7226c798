// Derives the lost blocks of each volume, those without a good replica, from the cluster's event
// log. The data processes report them again before their events expire, and report when they become
// readable. The status and `shoal volume show --damage` use the result.

import { formatSize } from '../../common/units.ts'
import {
  type ClusterState,
  type EventRecord,
  isActive,
  type VolumeRecord,
} from '../../data/state.ts'
import { isComplete, isScrubRequestFor } from './scrub-events.ts'
import type { Finding } from './status.ts'

const blockBytes = 4096

/** A range of a volume that cannot be read. */
export interface DamageRange {
  /** Offset in the volume, in bytes, like `length`. */
  offset: number
  length: number
}

/** The lost blocks of one volume. */
export interface Damage {
  ranges: DamageRange[]
  /**
   * Lost bytes that did not fit into a scrub's report, as the maximum over all disks. If it is 0,
   * `ranges` is complete as far as is known.
   */
  unnamed_bytes: number
}

/**
 * Returns the lost blocks that were reported since the volume's last complete scrub began and have
 * not become readable since. The ranges are sorted and merged.
 */
export function damageOf(state: ClusterState, volume: VolumeRecord): Damage {
  const reported = state.events.filter(event => event.subject.startsWith(`volume:${volume.id} `))
  if (!reported.some(isLoss)) return { ranges: [], unnamed_bytes: 0 }
  const from = lastComplete(state, volume)
  const lost = new Set<number>()
  let unnamed = 0
  for (const { code, subject } of reported.filter(one => one.id > from)) {
    const value = subject.slice(subject.lastIndexOf(':') + 1)
    if (code === 'block_lost') for (const range of rangesOf(value)) addAll(lost, range)
    else if (code === 'block_readable') deleteAll(lost, rangesOf(value))
    else if (code === 'blocks_unnamed') unnamed = Math.max(unnamed, Number(value))
  }
  return {
    ranges: mergeIntoRanges([...lost].sort((a, b) => a - b)),
    unnamed_bytes: unnamed * blockBytes,
  }
}

/** Returns one `blocks_lost` warning for each active volume that has lost blocks. */
export function lostBlockFindings(state: ClusterState): Finding[] {
  const reported = new Set(state.events.filter(isLoss).map(event => event.subject.split(' ')[0]))
  const volumes = state.volumes.filter(one => isActive(one) && reported.has(`volume:${one.id}`))
  return volumes.flatMap(volume => findingsOf(volume, damageOf(state, volume)))
}

function findingsOf({ name }: VolumeRecord, { ranges, unnamed_bytes }: Damage): Finding[] {
  const bytes = ranges.reduce((sum, range) => sum + range.length, 0)
  const warning = (message: string, next: string): Finding[] => [
    { health: 'warn', code: 'blocks_lost', message: `volume ${name}: ${message}`, next },
  ]
  if (bytes > 0) {
    const size = (unnamed_bytes > 0 ? 'more than ' : '') + formatSize(bytes)
    return warning(
      `no good replica is left of ${size}; reads of these blocks fail`,
      `list the ranges: shoal volume show ${name} --damage; then restore them from a backup, or discard them`,
    )
  }
  if (unnamed_bytes === 0) return []
  return warning(
    'more blocks were lost than one scrub can list; reads of them may still fail',
    `find the remaining ones: shoal volume scrub ${name} --wait`,
  )
}

function isLoss({ code }: EventRecord): boolean {
  return code === 'block_lost' || code === 'blocks_unnamed'
}

function lastComplete(state: ClusterState, volume: VolumeRecord): number {
  const requests = state.events.filter(event => isScrubRequestFor(event, volume))
  return requests.findLast(event => isComplete(state, volume, event.id))?.id ?? 0
}

interface BlockRange {
  first: number
  end: number
}

/** Parses a list of the form `first+count,...`, in blocks. */
function rangesOf(list: string): BlockRange[] {
  return list.split(',').map(range => {
    const [first = 0, count = 0] = range.split('+').map(Number)
    return { first, end: first + count }
  })
}

function addAll(blocks: Set<number>, { first, end }: BlockRange): void {
  for (let block = first; block < end; block++) blocks.add(block)
}

/** Iterates over `blocks`, because the ranges can be far larger than the set. */
function deleteAll(blocks: Set<number>, ranges: readonly BlockRange[]): void {
  for (const block of blocks)
    if (ranges.some(({ first, end }) => first <= block && block < end)) blocks.delete(block)
}

function mergeIntoRanges(blocks: readonly number[]): DamageRange[] {
  const ranges: DamageRange[] = []
  for (const block of blocks) {
    const last = ranges.at(-1)
    const offset = block * blockBytes
    if (last && last.offset + last.length === offset) last.length += blockBytes
    else ranges.push({ offset, length: blockBytes })
  }
  return ranges
}
