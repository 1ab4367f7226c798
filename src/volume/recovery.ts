// Plans `shoal volume recover`, which promotes stale replicas when all in-sync replicas of a PG are
// permanently lost. The plan shows which ranges may revert to older data. `Volumes.recover`
// executes it once the operator has accepted it.
import { createHash } from 'node:crypto'
import { policiesReadBy } from '../data/lookups.ts'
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

/** The promotion of one replica. `expected` is the PG epoch for the compare-and-set. */
export interface Promotion {
  pg: { policy: number; index: number }
  /** The most recent stale member, or the last in-sync member if there is none. */
  disk: number
  expected: number
}

/** A range of a volume, in bytes. */
export interface Range {
  offset: number
  length: number
}

/** What a recovery would do, and which data it would put at risk. */
export interface RecoveryPlan {
  /** Hash of the promotions. The operator confirms it, so that only the shown plan is executed. */
  plan: string
  promotions: Promotion[]
  /** Number of the volume's PGs that have no replica to promote. */
  hopeless: number
  /** The ranges that may be stale, in order, up to `rangesMax`. `old_bytes` counts all of them. */
  ranges: Range[]
  old_bytes: number
  /** Names of the volumes that share these PGs and may also become stale. */
  others: string[]
  /** IDs of absent disks with newer replicas, which are discarded if the disks return. */
  newer: number[]
}

const blockBytes = 4096
const rangesMax = 1_000

/** Plans the recovery of `volume`. `gone` holds the IDs of the disks that are considered lost. */
export function planRecovery(
  state: ClusterState,
  volume: VolumeRecord,
  gone: ReadonlySet<number>,
  seen: Observations = noObservations,
): RecoveryPlan {
  const closed = closedDisks(state, seen)
  const used = pgsUsedBy(state, volume)
  const isDead = (pg: PgRecord) =>
    pg.in_sync.every(disk => gone.has(disk) || needsFullRebuild(pg, disk))
  const dead = pgsOf(state, volume.policy).filter(isDead)
  const others = siblingVolumes(state, volume)
  // Also promote PGs that no volume uses. They hold no data, but would block the next volume.
  const ofOthers = dead.every(pg => used.has(pg.index)) ? used : pgsUsedByAll(state, others)
  const taken = dead.filter(pg => used.has(pg.index) || !ofOthers.has(pg.index))
  const promotions = taken.flatMap(pg => {
    const disk = choosePromotion(pg, gone, closed)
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
    plan: hashOf(promotions),
    promotions,
    hopeless: dead.filter(pg => isOwn(pg.index)).length - indexes.size,
    ...rangesIn(state, volume, indexes),
    others: state.volumes
      .filter(one => isActive(one) && promotions.length > 0)
      .filter(
        one =>
          inheritsFrom(state, one, volume.policy) || (indexes.size > 0 && others.includes(one)),
      )
      .map(one => one.name),
    newer: [...new Set(newer)].sort((a, b) => a - b),
  }
}

/** Returns the other active volumes of the same policy, which share its PGs. */
function siblingVolumes(state: ClusterState, volume: VolumeRecord): VolumeRecord[] {
  return state.volumes.filter(
    one => isActive(one) && one.id !== volume.id && one.policy === volume.policy,
  )
}

/** Whether `volume` is a clone that inherits data from the policy, in PGs other than its own. */
function inheritsFrom(state: ClusterState, volume: VolumeRecord, policy: number): boolean {
  return policiesReadBy(state, volume).includes(policy, 1)
}

function pgsUsedByAll(state: ClusterState, volumes: readonly VolumeRecord[]): ReadonlySet<number> {
  return new Set(volumes.flatMap(volume => [...pgsUsedBy(state, volume)]))
}

function hashOf(promotions: readonly Promotion[]): string {
  const list = promotions.map(({ pg, disk, expected }) => [pg.policy, pg.index, disk, expected])
  return createHash('sha256').update(JSON.stringify(list)).digest('hex').slice(0, 16)
}

/**
 * Chooses the replica to promote: the stale member that was in sync most recently. If none of those
 * is serving, it falls back to the last in-sync member, whose store was rolled back or lost writes
 * and is of unknown age. Members that were marked for a rebuild are never chosen, because their
 * data may already be erased.
 */
function choosePromotion(
  pg: PgRecord,
  gone: ReadonlySet<number>,
  closed: ReadonlySet<number>,
): number | null {
  const stale = pg.out
    .filter(one => !one.full && !gone.has(one.disk))
    .sort((a, b) => b.out_at - a.out_at || a.disk - b.disk)
    .map(one => one.disk)
  const rolledBack = pg.in_sync.filter(disk => needsFullRebuild(pg, disk) && !gone.has(disk))
  const serving = [...stale, ...rolledBack].find(disk => !closed.has(disk))
  return serving ?? stale[0] ?? rolledBack[0] ?? null
}

/** Returns the members whose replica is newer than the one on `disk`. */
function newerThan(pg: PgRecord, disk: number): number[] {
  const outAt = pg.out.find(one => one.disk === disk && !one.full)?.out_at ?? 0
  const stale = pg.out.filter(one => !one.full && one.out_at > outAt).map(one => one.disk)
  return [...pg.in_sync.filter(one => one !== disk && !needsFullRebuild(pg, one)), ...stale]
}

function pgsUsedBy(state: ClusterState, volume: VolumeRecord): ReadonlySet<number> {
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
