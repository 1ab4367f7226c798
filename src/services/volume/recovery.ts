// Plans `shoal volume recover`, which promotes stale replicas when all in-sync replicas of a PG are
// permanently lost, and gives up the missing shards of an erasure-coded PG that has too few. The plan
// shows which ranges may revert to older data or become unreadable. `Volumes.recover` executes it
// once the operator has accepted it.
import { createHash } from 'node:crypto'
import { ShoalError } from '../../common/errors.ts'
import {
  countUsable,
  hasShards,
  isRecovering,
  loneUnverifiedReplica,
  needsFullRebuild,
} from '../../common/shards.ts'
import { closedDisks, noObservations, type Observations } from '../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  isIntact,
  type PgRecord,
  type PolicyRecord,
  placementsOf,
  policyById,
  usesPolicy,
  type VolumePlacement,
  type VolumeRecord,
  vacancyHolders,
} from '../../data/state.ts'
import { pgOfExtent, volumeSeed } from '../../placement/index.ts'
import { policiesReadBy } from '../../state/lookups.ts'

/**
 * The declaration that one outdated replica of a PG counts as current again, which `shoal volume
 * recover` makes. `expected` is the PG epoch for the compare-and-set.
 */
export interface Promotion {
  pg: { policy: number; index: number }
  /** An unverified replica, the most recent stale member, or else the last in-sync member. */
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
  /** Number of promotions in erasure-coded PGs, whose lost blocks fail to read. */
  coded: number
  /** Number of promotions in PGs without any current member, whose blocks may revert. */
  stale: number
  /** Number of the volume's PGs that are offline until an earlier recovery has rebuilt them. */
  rebuilding: number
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

/**
 * Plans the recovery of `volume`. `gone` holds the IDs of the disks that are considered lost.
 * @throws The errors of {@link chooseMember}.
 */
export function planRecovery(
  state: ClusterState,
  volume: VolumeRecord,
  gone: ReadonlySet<number>,
  seen: Observations = noObservations,
): RecoveryPlan {
  const disks = diskFacts(state, gone, seen)
  const parts = placementsReadBy(state, volume).map(({ owner, placement }) =>
    planPart(state, owner, placement, disks),
  )
  const byPg = parts
    .flatMap(part => part.promotions)
    .map(one => [JSON.stringify(one.pg), one] as const)
  const promotions = [...new Map(byPg).values()]
  const total = (count: (part: PartPlan) => number) =>
    parts.reduce((sum, part) => sum + count(part), 0)
  return {
    plan: hashOf(state, promotions),
    promotions,
    coded: total(part => part.coded),
    stale: total(part => part.stale),
    rebuilding: total(part => part.rebuilding),
    hopeless: total(part => part.hopeless),
    ...rangesIn(state, volume, parts),
    others: [...new Set(parts.flatMap(part => part.others))].filter(name => name !== volume.name),
    newer: [...new Set(parts.flatMap(part => part.newer))].sort((a, b) => a - b),
  }
}

/** Returns the placements of a volume and, if it is a clone, those of its ancestors. */
function placementsReadBy(
  state: ClusterState,
  volume: VolumeRecord,
): { owner: VolumeRecord; placement: VolumePlacement }[] {
  const own = placementsOf(volume).map(placement => ({ owner: volume, placement }))
  const parent = state.volumes.find(one => one.id === volume.parent?.volume)
  return parent ? [...own, ...placementsReadBy(state, parent)] : own
}

/** The plan for the PGs of one policy. A volume has two while its policy is being changed. */
interface PartPlan extends Omit<RecoveryPlan, 'plan' | 'ranges' | 'old_bytes'> {
  pgAt: (extent: number) => number
  /** The promoted PGs that hold data of the volume. */
  indexes: ReadonlySet<number>
}

function planPart(
  state: ClusterState,
  volume: VolumeRecord,
  placement: VolumePlacement,
  disks: DiskFacts,
): PartPlan {
  const { gone } = disks
  const policy = policyById(state, placement.policy)
  const isPresent = (disk: number) => !gone.has(disk)
  const used = pgsUsedBy(policy, [volume])
  const offline = policy.pgs.filter(pg => isOffline(pg, policy, disks))
  const dead = offline.filter(pg => !isRecovering(pg, dataShards(policy), isPresent))
  const rest = state.volumes.filter(one => isIntact(one) && one.id !== volume.id)
  const siblings = rest.filter(one => usesPolicy(one, policy.id))
  // Also promote PGs that no volume uses. They hold no data, but would block the next volume.
  const ofOthers = dead.every(pg => used.has(pg.index)) ? used : pgsUsedBy(policy, siblings)
  const chosen = dead
    .filter(pg => used.has(pg.index) || !ofOthers.has(pg.index))
    .flatMap(pg => {
      const isStale = !hasShards(pg) || countUsable(pg, isPresent) === 0
      const disk = chooseMember(pg, disks)
      return disk === null ? [] : [{ pg, disk, isStale }]
    })
  const countOwn = (pgs: PgRecord[]) => pgs.filter(pg => used.has(pg.index)).length
  const indexes = new Set(chosen.map(one => one.pg.index).filter(index => used.has(index)))
  const isAffected = (one: VolumeRecord) =>
    inheritsFrom(state, one, policy.id) ||
    (indexes.size > 0 && (one === volume || siblings.includes(one)))
  return {
    pgAt: pgLookup(volume, policy),
    indexes,
    promotions: chosen.map(({ pg, disk }) => ({
      pg: { policy: policy.id, index: pg.index },
      disk,
      expected: pg.epoch,
    })),
    coded: chosen.filter(one => hasShards(one.pg)).length,
    stale: chosen.filter(one => one.isStale).length,
    rebuilding: countOwn(offline) - countOwn(dead),
    hopeless: countOwn(dead) - indexes.size,
    others: state.volumes
      .filter(one => isIntact(one) && chosen.length > 0 && isAffected(one))
      .map(one => one.name),
    newer: chosen.flatMap(({ pg, disk }) => newerThan(pg, disk)).filter(one => gone.has(one)),
  }
}

/** Whether `volume` is a clone that inherits data from the policy, in PGs other than its own. */
function inheritsFrom(state: ClusterState, volume: VolumeRecord, policy: number): boolean {
  return policiesReadBy(state, volume).includes(policy, placementsOf(volume).length)
}

/** Returns a hash that identifies a recovery plan by its list of promotions. */
export function hashOf(state: ClusterState, promotions: readonly Promotion[]): string {
  const list = promotions.map(one => [one.pg.policy, one.pg.index, one.disk, basisOf(state, one)])
  return createHash('sha256').update(JSON.stringify(list)).digest('hex').slice(0, 16)
}

/** Returns the PG of a promotion, unless its policy has been deleted. */
export function pgOf(state: ClusterState, { pg }: Promotion): PgRecord | undefined {
  return state.policies.find(policy => policy.id === pg.policy)?.pgs[pg.index]
}

/** Returns, as a text to compare, the facts on which a promotion rests: who holds data of which age. */
export function basisOf(state: ClusterState, promotion: Promotion): string {
  const { in_sync = [], out = [] } = pgOf(state, promotion) ?? {}
  const pgCount = state.policies.find(policy => policy.id === promotion.pg.policy)?.pg_count
  const holders = out.filter(one => !one.full || in_sync.includes(one.disk))
  return JSON.stringify([pgCount, in_sync, holders])
}

/** What a recovery knows about the disks. */
export interface DiskFacts {
  /** The disks that are considered lost. */
  gone: ReadonlySet<number>
  /** The disks whose stores serve no I/O. */
  closed: ReadonlySet<number>
  /** Whether a store is still being opened, and has not been reported down. */
  isOpening: (disk: number) => boolean
  isUnverified: (disk: number) => boolean
}

/** Combines the cluster state with what the stores report. */
export function diskFacts(
  state: ClusterState,
  gone: ReadonlySet<number>,
  seen: Observations,
): DiskFacts {
  const down = new Set([...gone, ...state.disks_down.map(one => one.disk)])
  return {
    gone,
    closed: closedDisks(state, seen),
    isOpening: disk => seen.storeState(disk) === 'opening' && !down.has(disk),
    isUnverified: disk => seen.isUnverified?.(disk) ?? false,
  }
}

/** Returns the disk of the PG's only present replica, if that waits to be verified. */
export function unverifiedReplicaOf(
  pg: PgRecord,
  { gone, isUnverified }: DiskFacts,
): number | null {
  return loneUnverifiedReplica(pg, disk => !gone.has(disk), isUnverified)
}

/** Returns whether the present disks cannot serve the PG. */
export function isOffline(pg: PgRecord, policy: PolicyRecord, disks: DiskFacts): boolean {
  const usable = countUsable(pg, disk => !disks.gone.has(disk))
  return usable < dataShards(policy) || unverifiedReplicaOf(pg, disks) !== null
}

/**
 * Chooses the member from which an offline PG continues, or returns null if it has none.
 * @throws ShoalError `unavailable` while the store of a stale member is being opened. It may hold the
 *   newest data, and after a cluster recovery only its own report can show that.
 */
export function chooseMember(pg: PgRecord, disks: DiskFacts): number | null {
  const { gone, closed } = disks
  const unverified = unverifiedReplicaOf(pg, disks)
  if (unverified !== null) return unverified
  const late = pg.out.find(one => !one.full && disks.isOpening(one.disk))
  if (late)
    throw new ShoalError('unavailable', `disk ${late.disk} is still being opened`, {
      why: 'it may hold the newest remaining replica',
      next: 'repeat the command when shoal disk list shows that disk as open or down',
    })
  const isStale = countUsable(pg, disk => !gone.has(disk)) === 0
  return (isStale ? chooseStale : chooseShard)(pg, gone, closed)
}

/**
 * Chooses the member to promote if no current one is left: the one that was in sync most recently.
 * If none of those is serving, it falls back to the last in-sync member, whose store was rolled back
 * or lost writes and is of unknown age. Members that were marked for a rebuild are never chosen,
 * because their data may already be erased.
 */
function chooseStale(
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

/**
 * Chooses the member that first joins the remaining current shards: the one with the most recent
 * data for a missing position. If there is none, any member will do, and the reconciler adds
 * replacements.
 */
function chooseShard(
  pg: PgRecord,
  gone: ReadonlySet<number>,
  closed: ReadonlySet<number>,
): number | null {
  const isPresent = (disk: number) => !gone.has(disk)
  const vacant = vacancyHolders(pg, isPresent).filter(isPresent)
  const stale = vacant.filter(disk => !needsFullRebuild(pg, disk))
  const best = [stale, vacant, pg.members.filter(isPresent)].find(disks => disks.length > 0) ?? []
  return best.find(disk => !closed.has(disk)) ?? best[0] ?? null
}

/** Returns the members whose data is newer than the one on `disk`. */
function newerThan(pg: PgRecord, disk: number): number[] {
  const outAt = pg.out.find(one => one.disk === disk && !one.full)?.out_at ?? 0
  const stale = pg.out.filter(one => !one.full && one.out_at > outAt).map(one => one.disk)
  return [...pg.in_sync.filter(one => one !== disk && !needsFullRebuild(pg, one)), ...stale]
}

/** Returns the indexes of the policy's PGs to which an extent of one of `volumes` belongs. */
function pgsUsedBy(policy: PolicyRecord, volumes: readonly VolumeRecord[]): ReadonlySet<number> {
  const all = new Set<number>()
  for (const volume of volumes) {
    if (!placementsOf(volume).some(one => one.policy === policy.id)) continue
    const found = new Set<number>()
    const pgAt = pgLookup(volume, policy)
    const extents = Math.ceil(volume.size_bytes / (policy.blocks_per_extent * blockBytes))
    for (let extent = 0; extent < extents && found.size < policy.pg_count; extent++)
      found.add(pgAt(extent))
    for (const index of found) all.add(index)
  }
  return all
}

function rangesIn(state: ClusterState, volume: VolumeRecord, parts: readonly PartPlan[]) {
  // All policies have the same extent size.
  const extentBytes = policyById(state, volume.policy).blocks_per_extent * blockBytes
  const ranges: Range[] = []
  let old_bytes = 0
  for (let offset = 0; offset < volume.size_bytes; offset += extentBytes) {
    if (!parts.some(({ pgAt, indexes }) => indexes.has(pgAt(offset / extentBytes)))) continue
    const length = Math.min(extentBytes, volume.size_bytes - offset)
    old_bytes += length
    const last = ranges.at(-1)
    if (last && last.offset + last.length === offset) last.length += length
    else if (ranges.length < rangesMax) ranges.push({ offset, length })
  }
  return { ranges, old_bytes }
}

/** Returns a function from the index of an extent to that of its PG. */
function pgLookup({ id }: VolumeRecord, { pg_count }: PolicyRecord): (extent: number) => number {
  const seed = volumeSeed(BigInt(id))
  return extent => pgOfExtent(seed, extent, pg_count)
}
