// Disks that take no new data, or soon will not.
import { holdings } from '../../data/holdings.ts'
import type { LocalDisk } from '../../data/protocol.ts'
import type { ClusterState, DiskRecord } from '../../data/state.ts'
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
export function spaceFindings(
  state: ClusterState,
  fullness: ReadonlyMap<number, Fullness>,
): Finding[] {
  const held = holdings(state)
  // Until it is left a disk that drains takes writes; then nothing is wanted of it any more.
  const serves = ({ id, state: standing }: DiskRecord) =>
    standing === 'in' || (standing === 'draining' && held(id).groups > 0)
  return state.disks.filter(serves).flatMap(disk => {
    const full = fullness.get(disk.id) ?? 'no'
    if (full === 'no') return []
    return [full === 'tables' ? tablesFinding(disk) : diskFinding(disk)]
  })
}

/** In time to do something about it: a large write may find no room before the last block is taken. */
export function fillingFindings(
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
