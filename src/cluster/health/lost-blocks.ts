// Blocks of which no good copy is left, as the events of the cluster name them. The data processes tell of
// them anew before their events go, and say when they can be read again.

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

export interface DamageRange {
  /** Bytes of the volume. */
  offset: number
  length: number
}

export interface Damage {
  ranges: DamageRange[]
  /** The most that one disk found lost beyond what a scrub names; 0: the ranges are all that is known. */
  unnamed_bytes: number
}

/** None where the last complete scrub found nothing, and no read has since. */
export function damageOf(state: ClusterState, volume: VolumeRecord): Damage {
  const told = state.events.filter(event => event.subject.startsWith(`volume:${volume.id} `))
  if (!told.some(isLoss)) return { ranges: [], unnamed_bytes: 0 }
  const from = lastComplete(state, volume)
  const lost = new Set<number>()
  let unnamed = 0
  for (const { code, subject } of told.filter(one => one.id > from)) {
    const said = subject.slice(subject.lastIndexOf(':') + 1)
    if (code === 'block_lost') for (const range of rangesOf(said)) addAll(lost, range)
    else if (code === 'block_readable') deleteAll(lost, rangesOf(said))
    else if (code === 'blocks_unnamed') unnamed = Math.max(unnamed, Number(said))
  }
  return { ranges: joined([...lost].sort((a, b) => a - b)), unnamed_bytes: unnamed * blockBytes }
}

export function lostBlockFindings(state: ClusterState): Finding[] {
  const told = new Set(state.events.filter(isLoss).map(event => event.subject.split(' ')[0]))
  const volumes = state.volumes.filter(one => isActive(one) && told.has(`volume:${one.id}`))
  return volumes.flatMap(volume => findingsOf(volume, damageOf(state, volume)))
}

function findingsOf({ name }: VolumeRecord, { ranges, unnamed_bytes }: Damage): Finding[] {
  const bytes = ranges.reduce((sum, range) => sum + range.length, 0)
  const warning = (message: string, next: string): Finding[] => [
    { health: 'warn', code: 'blocks_lost', message: `volume ${name}: ${message}`, next },
  ]
  if (bytes > 0) {
    const size = formatSize(bytes) + (unnamed_bytes > 0 ? ' and more' : '')
    return warning(
      `no good copy is left of ${size}, and reads of that fail`,
      `shoal volume show ${name} --damage names it; write it anew, as from a backup, or discard it`,
    )
  }
  if (unnamed_bytes === 0) return []
  return warning(
    'more was lost than one scrub names, and reads of that may still fail',
    `shoal volume scrub ${name} --wait finds what is left of it`,
  )
}

function isLoss({ code }: EventRecord): boolean {
  return code === 'block_lost' || code === 'blocks_unnamed'
}

function lastComplete(state: ClusterState, volume: VolumeRecord): number {
  const asked = state.events.filter(event => isScrubRequestFor(event, volume))
  return asked.findLast(event => isComplete(state, volume, event.id))?.id ?? 0
}

interface BlockRange {
  first: number
  end: number
}

/** `first+count,...` */
function rangesOf(list: string): BlockRange[] {
  return list.split(',').map(range => {
    const [first = 0, count = 0] = range.split('+').map(Number)
    return { first, end: first + count }
  })
}

function addAll(blocks: Set<number>, { first, end }: BlockRange): void {
  for (let block = first; block < end; block++) blocks.add(block)
}

/** They may be much longer than what was lost in them. */
function deleteAll(blocks: Set<number>, ranges: readonly BlockRange[]): void {
  for (const block of blocks)
    if (ranges.some(({ first, end }) => first <= block && block < end)) blocks.delete(block)
}

function joined(blocks: readonly number[]): DamageRange[] {
  const ranges: DamageRange[] = []
  for (const block of blocks) {
    const last = ranges.at(-1)
    const offset = block * blockBytes
    if (last && last.offset + last.length === offset) last.length += blockBytes
    else ranges.push({ offset, length: blockBytes })
  }
  return ranges
}
