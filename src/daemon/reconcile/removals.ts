// Disks and peers that are out are forgotten once nothing rests on them.
import type { Command, PgRef } from '../../data/command.ts'
import {
  type ClusterState,
  type DiskRecord,
  needsFullRebuild,
  type PgRecord,
} from '../../data/state.ts'
import type { TableLimits } from './tables.ts'

/** A disk whose peer is there is let go by that peer, which also marks it as free. */
export function planRemovals(state: ClusterState, presentDisks: ReadonlySet<number>): Command[] {
  const abandoned = unusedDisks(state).filter(disk => !presentDisks.has(disk.id))
  if (abandoned.length > 0) return abandoned.map(disk => ({ type: 'remove_disk', disk: disk.id }))
  return state.peers
    .filter(peer => peer.state === 'out' && !state.disks.some(disk => disk.peer === peer.id))
    .filter(peer => !state.voters.includes(peer.id))
    .filter(peer => !state.volumes.some(volume => volume.attachment?.peer === peer.id))
    .map(peer => ({ type: 'remove_peer', peer: peer.id }))
}

/** Disks, by what is known of their peers and stores. */
export interface DiskAvailability {
  /** Their stores serve. */
  present: ReadonlySet<number>
  /** They serve, or are being opened. */
  staying: ReadonlySet<number>
  /** Their peers are there, whatever their stores do. */
  left: ReadonlySet<number>
}

/**
 * Members on disks that went out for good stop counting, as far as another copy in sync is there: of
 * copies that are all away, each may be the one that comes back. After a restore from disks, those that
 * are still missing may have newer data than who is there. So do those that lost writes, and were kept while
 * nobody else was there.
 */
export function planEvictions(
  state: ClusterState,
  { present, staying, left }: DiskAvailability,
  { rowsMax }: TableLimits,
): Command[] {
  const isAwaited = (disk: number) => state.missing?.includes(disk) === true
  const gone = state.disks.filter(
    ({ id, state }) => state === 'out' && !staying.has(id) && !isAwaited(id),
  )
  const isGone = new Set(gone.map(disk => disk.id))
  const leaves = (pg: PgRecord, disk: number) => isGone.has(disk) || needsFullRebuild(pg, disk)
  const only = new Map<number, [PgRef, number][]>()
  for (const { id: policy, pgs } of state.policies) {
    for (const pg of pgs) {
      const whole = pg.in_sync.filter(id => !needsFullRebuild(pg, id))
      const isServed = whole.some(id => present.has(id))
      // Who was taken out by a person is not waited for: a closed store may wait for just that one.
      const mayLeave = (id: number) =>
        isServed || (!state.given_up.includes(id) && whole.some(one => one !== id && left.has(one)))
      const disk = pg.in_sync.find(id => leaves(pg, id) && mayLeave(id))
      if (disk === undefined) continue
      const rows = only.get(disk) ?? []
      only.set(disk, [...rows, [{ policy, index: pg.index }, pg.epoch]])
    }
  }
  return [...only].map(([disk, rows]): Command => {
    const target = { disk }
    return { type: 'pg_remove', target, reason: 'ordered', only: rows.slice(0, rowsMax) }
  })
}

export function unusedDisks(state: ClusterState): DiskRecord[] {
  const used = new Set(state.policies.flatMap(policy => policy.pgs.flatMap(pg => pg.members)))
  return state.disks
    .filter(disk => disk.state === 'out' && !used.has(disk.id))
    .filter(disk => !state.given_up.includes(disk.id))
}
