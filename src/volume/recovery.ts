// A volume whose newest copies are gone for good goes on from older ones: what that would mean.
import { createHash } from 'node:crypto'
import { closedDisks, noObservations, type Observations } from '../data/presence.ts'
import {
  type ClusterState,
  isActive,
  needsFullRebuild,
  type PgRecord,
  pgsOf,
  type VolumeRecord,
} from '../data/state.ts'
import { lineageSeed, pgOfExtent } from '../placement/index.ts'

export interface Promotion {
  pg: { policy: number; index: number }
  /** The newest of the stale members, or the last one in sync if there is none. */
  disk: number
  expected: number
}

export interface Range {
  offset: number
  length: number
}

export interface RecoveryPlan {
  /** Names just these promotions: what people accept is what is done. */
  plan: string
  promotions: Promotion[]
  /** Placement groups of the volume that have nothing to go on from. */
  hopeless: number
  /** What may be old, in order; the first of many. */
  ranges: Range[]
  old_bytes: number
  /** Volumes that share these placement groups, and may be old as well. */
  others: string[]
  /** Disks that are away and have newer copies, which count no more when they come back. */
  newer: number[]
}

const blockBytes = 4096
const rangesMax = 1_000

/** `gone`: disks that will never come back. */
export function planRecovery(
  state: ClusterState,
  volume: VolumeRecord,
  gone: ReadonlySet<number>,
  seen: Observations = noObservations,
): RecoveryPlan {
  const closed = closedDisks(state, seen)
  const used = groupsOf(state, volume)
  const isDead = (pg: PgRecord) =>
    pg.in_sync.every(disk => gone.has(disk) || needsFullRebuild(pg, disk))
  const dead = pgsOf(state, volume.policy).filter(isDead)
  const others = activeBeside(state, volume)
  // Those of nobody hold nothing, and would stop whoever comes to them next.
  const ofOthers = dead.every(pg => used.has(pg.index)) ? used : groupsOfAll(state, others)
  const taken = dead.filter(pg => used.has(pg.index) || !ofOthers.has(pg.index))
  const promotions = taken.flatMap(pg => {
    const disk = bestLeft(pg, gone, closed)
    const name = { policy: volume.policy, index: pg.index }
    return disk === null ? [] : [{ pg: name, disk, expected: pg.epoch }]
  })
  const newer = taken.flatMap(pg => {
    const disk = promotions.find(one => one.pg.index === pg.index)?.disk
    return disk === undefined ? [] : newerThan(pg, disk).filter(one => gone.has(one))
  })
  const isOwn = (index: number) => used.has(index)
  const indexes = new Set(promotions.map(one => one.pg.index).filter(isOwn))
  return {
    plan: nameOf(promotions),
    promotions,
    hopeless: dead.filter(pg => isOwn(pg.index)).length - indexes.size,
    ...rangesIn(state, volume, indexes),
    others: indexes.size === 0 ? [] : others.map(one => one.name),
    newer: [...new Set(newer)].sort((a, b) => a - b),
  }
}

/** Other volumes of its policy: they lie in the same groups. */
function activeBeside(state: ClusterState, volume: VolumeRecord): VolumeRecord[] {
  return state.volumes.filter(
    one => isActive(one) && one.id !== volume.id && one.policy === volume.policy,
  )
}

function groupsOfAll(state: ClusterState, volumes: readonly VolumeRecord[]): ReadonlySet<number> {
  return new Set(volumes.flatMap(volume => [...groupsOf(state, volume)]))
}

function nameOf(promotions: readonly Promotion[]): string {
  const list = promotions.map(({ pg, disk, expected }) => [pg.policy, pg.index, disk, expected])
  return createHash('sha256').update(JSON.stringify(list)).digest('hex').slice(0, 16)
}

/**
 * The stale member that was in sync last. Where none serves, the last one in sync, whose store came back
 * with older data or without its last writes: nobody knows how old that is. What others were to be
 * filled with anew may be gone from them, and is no copy.
 */
function bestLeft(
  pg: PgRecord,
  gone: ReadonlySet<number>,
  closed: ReadonlySet<number>,
): number | null {
  const stale = pg.out
    .filter(one => !one.full && !gone.has(one.disk))
    .sort((a, b) => b.out_at - a.out_at || a.disk - b.disk)
    .map(one => one.disk)
  const wentBack = pg.in_sync.filter(disk => needsFullRebuild(pg, disk) && !gone.has(disk))
  const serving = [...stale, ...wentBack].find(disk => !closed.has(disk))
  return serving ?? stale[0] ?? wentBack[0] ?? null
}

/** Whose copies of the group are newer than the one on this disk. */
function newerThan(pg: PgRecord, disk: number): number[] {
  const outAt = pg.out.find(one => one.disk === disk && !one.full)?.out_at ?? 0
  const stale = pg.out.filter(one => !one.full && one.out_at > outAt).map(one => one.disk)
  return [...pg.in_sync.filter(one => one !== disk && !needsFullRebuild(pg, one)), ...stale]
}

function groupsOf(state: ClusterState, volume: VolumeRecord): ReadonlySet<number> {
  const found = new Set<number>()
  for (const { pg } of extentsOf(state, volume)) {
    found.add(pg)
    if (found.size === volume.pg_count) break
  }
  return found
}

function rangesIn(state: ClusterState, volume: VolumeRecord, groups: ReadonlySet<number>) {
  const ranges: Range[] = []
  let old_bytes = 0
  for (const { offset, length, pg } of extentsOf(state, volume)) {
    if (!groups.has(pg)) continue
    old_bytes += length
    const last = ranges.at(-1)
    if (last && last.offset + last.length === offset) last.length += length
    else if (ranges.length < rangesMax) ranges.push({ offset, length })
  }
  return { ranges, old_bytes }
}

function* extentsOf(state: ClusterState, volume: VolumeRecord) {
  const policy = state.policies.find(one => one.id === volume.policy)!
  const extentBytes = policy.blocks_per_extent * blockBytes
  const seed = lineageSeed(BigInt(volume.lineage))
  for (let extent = 0; extent * extentBytes < volume.size_bytes; extent++) {
    const offset = extent * extentBytes
    const length = Math.min(extentBytes, volume.size_bytes - offset)
    yield { offset, length, pg: pgOfExtent(seed, extent, volume.pg_count) }
  }
}
