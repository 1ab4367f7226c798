// Disks that take no new data, or soon will not.

import { shellQuote } from '../../common/text/shell-quote.ts'
import { countReplicas } from '../../data/holdings.ts'
import type { LocalDisk } from '../../data/protocol.ts'
import { type ClusterState, type DiskRecord, peerName } from '../../data/state.ts'
import { slowDisks } from '../../placement/index.ts'
import type { Finding } from './status.ts'

/** From this share of its size on a disk is nearly full: logs and reserve take a part of the rest. */
const nearlyShare = 0.8

/**
 * With less than this left for new blocks a disk is full: one large write finds no room, and what folding
 * its log gives back now and then does not change that.
 */
const leastWritableBytes = 4 * 1024 * 1024

/** What a disk has no room for: new data, or even its own tables. */
export type Fullness = 'no' | 'data' | 'tables'

export function fullnessOf({ stats }: LocalDisk): Fullness {
  if (stats.tables_full) return 'tables'
  return stats.writable_bytes < leastWritableBytes ? 'data' : 'no'
}

/** `fullness`: by disk, as far as the peers told. What is away is named for that. */
export function diskFullFindings(
  state: ClusterState,
  fullness: ReadonlyMap<number, Fullness>,
): Finding[] {
  const held = countReplicas(state)
  // Until it is left a disk that drains takes writes; then nothing is wanted of it any more.
  const serves = ({ id, state: standing }: DiskRecord) =>
    standing === 'in' || (standing === 'draining' && held(id).pgs > 0)
  return state.disks.filter(serves).flatMap(disk => {
    const full = fullness.get(disk.id) ?? 'no'
    if (full === 'no') return []
    return [full === 'tables' ? tablesFinding(disk) : diskFinding(disk)]
  })
}

/** In time to do something about it: a large write may find no room before the last block is taken. */
export function nearlyFullFindings(
  state: ClusterState,
  usedBytes: ReadonlyMap<number, number>,
  fullness: ReadonlyMap<number, Fullness>,
): Finding[] {
  const share = (disk: DiskRecord) => (usedBytes.get(disk.id) ?? 0) / disk.size_bytes
  const [fullest, ...others] = state.disks
    .filter(disk => disk.state === 'in' && (fullness.get(disk.id) ?? 'no') === 'no')
    .filter(disk => share(disk) >= nearlyShare)
    .sort((a, b) => share(b) - share(a))
  if (!fullest) return []
  const more = others.length > 0 ? `, and ${others.length} more above ${100 * nearlyShare} %` : ''
  return [
    {
      health: 'warn',
      code: 'disk_nearly_full',
      message: `disk ${fullest.id} (${fullest.path}) is ${Math.floor(100 * share(fullest))} % full${more}`,
      next: 'before writes fail: delete or discard what is not needed, or add disks: shoal disk add',
    },
  ]
}

function diskFinding({ id, path }: DiskRecord): Finding {
  return {
    health: 'warn',
    code: 'disk_full',
    message:
      `disk ${id} (${path}) is full: writes of new blocks fail with ENOSPC; overwrites, ` +
      'reads, discards and deletes go on',
    next: 'delete or discard what is not needed, or add a disk: shoal disk add',
  }
}

/** Not data, but the names of what there is: its index, or its rows per volume and placement group. */
function tablesFinding({ id, path }: DiskRecord): Finding {
  return {
    health: 'warn',
    code: 'disk_tables_full',
    message:
      `disk ${id} (${path}) has no room in its tables: first writes of volumes and ` +
      'writes of new blocks fail with ENOSPC; everything else goes on',
    next:
      'give the index more memory: shoal doctor, there, says how much data.memory should be; where that is ' +
      'enough, delete volumes, or add disks',
  }
}

/** These serve; one that is unfit is being filled, and its groups are shown as degraded. */
const serving: ReadonlySet<string> = new Set(['open', 'unfit'])

/** `storeStates`: by disk, as far as the peers told; `self` knows all of its own. */
export function closedStoreFindings(
  state: ClusterState,
  storeStates: ReadonlyMap<number, string>,
  self: number | null,
): Finding[] {
  return state.disks.flatMap(disk => {
    const isCounted = disk.state === 'in' || disk.state === 'draining'
    const told = storeStates.get(disk.id) ?? (disk.peer === self ? 'missing' : 'open')
    if (!isCounted || serving.has(told)) return []
    return [{ health: 'warn' as const, code: 'disk_not_open', ...sentences(state, disk, told) }]
  })
}

function sentences(state: ClusterState, disk: DiskRecord, told: string) {
  const name = `disk ${disk.id} (${disk.path}) of ${peerName(state, disk.peer)}`
  if (told === 'opening') {
    return {
      message: `${name} is being opened: its copies are not served yet`,
      next: `wait: the store reads its log; shoal disk show ${disk.id} says how it is`,
    }
  }
  if (told === 'missing') {
    return {
      message: `${name} is not served: it is not in that peer's list of disks`,
      next: `on ${peerName(state, disk.peer)}: shoal disk add ${shellQuote(disk.path)} --existing`,
    }
  }
  return {
    message: `${name} is not served: its store is ${told}`,
    next: `on ${peerName(state, disk.peer)}: shoal disk show ${disk.id}, and its log`,
  }
}

/** `writeUs`: by disk, as far as the peers told. */
export function slowDiskFindings(
  state: ClusterState,
  writeUs: ReadonlyMap<number, number>,
): Finding[] {
  const known = new Map(state.disks.map(disk => [disk.id, disk]))
  const timed = state.disks.map(({ id, class: of }) => ({
    ...{ id, class: of },
    latencyUs: writeUs.get(id) ?? null,
  }))
  return slowDisks(timed).map(({ subject, message }) => {
    const disk = known.get(Number(subject))!
    const half = Math.floor(disk.weight / 2)
    const less = half > 0 ? `give it less: shoal disk set ${disk.id} --weight ${half}; or ` : ''
    return {
      health: 'warn' as const,
      code: 'disk_slower_than_class',
      message: `disk ${disk.id} (${disk.path}) is slow: ${message}`,
      next: `${less}let it be left: shoal disk drain ${disk.id}`,
    }
  })
}
