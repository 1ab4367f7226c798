// Turns a planned PG table into small batches of row changes that are safe to commit
// (docs/internals/placement.md, "Migration"). It keeps no state between calls. The leader's
// reconciler commits the batches, and the task views use them to report progress.

import {
  canLoseMember,
  countInSync,
  countUsable,
  hasShards,
  isRecovering,
  needsFullRebuild,
  type PgMembership,
} from '../../common/shards.ts'
import { PlacementError } from '../errors.ts'
import { mix32 } from '../hash.ts'
import { HOLE, ROWS_PER_SLICE } from '../limits.ts'
import type { Id, PgTable, Topology, TopologyDisk } from '../types.ts'
import { type DiskFacts, keepingAll, nextReplicaRow, nextShardRow } from './leaving-members.ts'
import { runSync, runTimeSliced } from './time-slicing.ts'

/** A PG as recorded in the cluster state. */
export interface CurrentPg extends PgMembership<Id> {
  readonly index: number
  /** The intended members, followed by those that leave once their replacements are in sync. */
  readonly members: readonly Id[]
  readonly joining?: { readonly disk: Id } | null
}

/** A policy's current PGs and the table that they should reach. */
export interface PolicyMigration {
  readonly name: Id
  readonly pgs: readonly CurrentPg[]
  readonly target: PgTable
  /** The number of positions that a read needs. The default, 1, is that of replication. */
  readonly dataShards?: number
  /** The indexes of the PGs with blocks whose replicas differ. */
  readonly disputed?: ReadonlySet<number>
}

/** The space that new members may take. */
export interface SpaceBudget {
  /** Bytes that may still be assigned to each disk. A disk without an entry is not limited. */
  readonly room: ReadonlyMap<Id, number>
  /** Disks that are too full to continue the copies that were already assigned to them. */
  readonly suspended: ReadonlySet<Id>
  /** Returns the size in bytes of one member of a PG. */
  readonly bytesOf: (policy: Id) => number
}

/** Limits on the number of members being filled at once. Fills that have started always finish. */
export interface BatchLimits {
  readonly perDisk: number
  readonly perPeer: number
  readonly total: number
  /**
   * Whether the operator has paused the rebalance. Only PGs that lack in-sync members then start to
   * copy data.
   */
  readonly isPaused?: boolean
  /** Disks whose replicas are reachable now. The default is every disk that is not down. */
  readonly available?: ReadonlySet<Id>
  /**
   * Disks that cannot be filled at present. Their pending fills do not count against the limits, so
   * they cannot block the moves that would free space on them.
   */
  readonly withoutRoom?: ReadonlySet<Id>
  /** Disks that were marked `out` only for being absent. They may return with stale replicas. */
  readonly givenUp?: ReadonlySet<Id>
  /** Disks that are still missing after cluster recovery. They may hold the newest data. */
  readonly awaited?: ReadonlySet<Id>
  /** The space that new members may take. Without a budget, every member is assumed to fit. */
  readonly space?: SpaceBudget
}

/**
 * A new member list for one PG: the planned members, and the old members that stay until those are
 * in sync.
 */
export interface RowChange {
  readonly policy: Id
  readonly index: number
  readonly members: readonly Id[]
  readonly leaving: readonly Id[]
}

/** A member that needs a full copy of its PG. */
export interface PendingCopy {
  readonly state: 'running' | 'queued' | 'no_space' | 'disputed'
  /** The receiving disk; in state `no_space`, the disk that keeps the row from changing. */
  readonly disk: Id
  /** Whether the PG lacks in-sync members, which makes the copy a rebuild rather than a move. */
  readonly isDegraded: boolean
}

/** The row changes to commit next, and the progress of the migration. */
export interface Batch {
  readonly changes: readonly RowChange[]
  /** Number of members being filled, including those that this batch starts. */
  readonly running: number
  /** Number of members whose fill has not started yet. */
  readonly waiting: number
  /** The running and waiting fills, without the resyncs of members that kept their data. */
  readonly copies: readonly PendingCopy[]
  /** Number of members that should move but have no possible replacement. */
  readonly stuck: number
  /** Number of PGs that cannot change because too few of their in-sync members are available. */
  readonly stranded: number
}

/**
 * Computes the next row changes toward the targets, within `limits`, most degraded PGs first.
 *
 * - A member leaves only after its replacement is in sync and available.
 * - An in-sync member that the target keeps is never touched.
 * - If the topology cannot hold a full row, outgoing members that are not `out` stay, whether in
 *   sync or not. A drain therefore never reduces redundancy.
 * - An erasure-coded PG does not change while a member that stays is joining, because any change
 *   would cancel the join.
 * - A PG whose replicas differ keeps every member that the operator has not removed, and gets a new
 *   one only if it cannot lose another (docs/internals/protocol.md, rule 63).
 * - No fill starts on a disk that is down or out, or that has no room for it in `limits.space`.
 *
 * The result depends only on the arguments. If the targets change midway, the caller plans again
 * from `planningBase` and continues.
 *
 * @throws PlacementError `bad_limits` if a limit is not a non-negative integer.
 */
export function nextBatch(
  policies: readonly PolicyMigration[],
  topology: Topology,
  limits: BatchLimits,
): Batch {
  return runSync(scanRows(policies, topology, limits))
}

/**
 * Computes the next batch of moves as `nextBatch` does, but never blocks the event loop for more
 * than a few milliseconds.
 */
export function nextBatchAsync(
  policies: readonly PolicyMigration[],
  topology: Topology,
  limits: BatchLimits,
): Promise<Batch> {
  return runTimeSliced(scanRows(policies, topology, limits))
}

/** The implementation of `nextBatch`. It yields after every `ROWS_PER_SLICE` rows. */
export function* scanRows(
  policies: readonly PolicyMigration[],
  topology: Topology,
  limits: BatchLimits,
): Generator<void, Batch> {
  const throttle = new FillThrottle(topology, limits)
  const disksById = new Map(topology.disks.map(disk => [disk.id, disk]))
  const isAvailable = (id: Id) =>
    disksById.get(id)?.state !== 'down' && limits.available?.has(id) !== false
  const mayReturn = (id: Id) => limits.givenUp?.has(id) === true
  const isAwaited = (id: Id) => limits.awaited?.has(id) === true
  const lists = { changes: [], candidates: [], copies: [], stuck: 0, stranded: 0 }
  const scan: Scan = { throttle, disksById, isAvailable, mayReturn, isAwaited, ...lists }
  for (const policy of policies) {
    const current: (CurrentPg | undefined)[] = new Array(policy.target.pgs).fill(undefined)
    for (const pg of policy.pgs) if (pg.index < current.length) current[pg.index] = pg
    for (let index = 0; index < current.length; index++) {
      if (!isAtTarget(policy.target, current[index])) scanRow(policy, index, current[index], scan)
      if (index % ROWS_PER_SLICE === ROWS_PER_SLICE - 1) yield
    }
  }
  const { changes, copies, stuck, stranded } = scan
  const waiting = admitCandidates(scan, limits)
  return { changes, running: throttle.running, waiting, copies, stuck, stranded }
}

/**
 * Adds the PG changes that the limits allow to start to the batch. Returns the number of copies
 * that must wait.
 */
function admitCandidates(scan: Scan, { isPaused = false, space }: BatchLimits): number {
  const { throttle, candidates, changes, copies } = scan
  const room = new Map(space?.room)
  candidates.sort((a, b) => a.spare - b.spare || a.order - b.order)
  let waiting = 0
  for (const { change, fills, drops, isDegraded, awaitsJoin } of candidates) {
    const bytes = space?.bytesOf(change.policy) ?? 0
    const roomOn = (disk: Id) => room.get(disk) ?? Number.POSITIVE_INFINITY
    // An empty PG fits even on a disk that is beyond the threshold.
    const full = fills.find(disk => bytes > Math.max(0, roomOn(disk)))
    const mayStart = full === undefined && !awaitsJoin && (isDegraded || !isPaused)
    const starts = mayStart && throttle.admit(fills, drops)
    if (starts) {
      changes.push(change)
      for (const disk of fills) room.set(disk, roomOn(disk) - bytes)
    } else waiting += fills.length
    const state = full !== undefined ? 'no_space' : starts ? 'running' : 'queued'
    for (const disk of fills) copies.push({ state, disk: full ?? disk, isDegraded })
  }
  return waiting
}

/** The inputs and accumulated results of one scan over all rows. */
interface Scan extends DiskFacts {
  readonly throttle: FillThrottle
  readonly changes: RowChange[]
  readonly candidates: Candidate[]
  readonly copies: PendingCopy[]
  stuck: number
  stranded: number
}

/**
 * Builds the previous table for `plan` from a policy's current PGs, with `pgs` rows of `width`
 * positions. Joins in progress count as complete. Moves that have not started are thus cancelled at
 * no cost, and those in progress continue if the new plan allows it.
 */
export function planningBase(
  policy: { readonly name: Id; readonly pgs: readonly CurrentPg[] },
  pgs: number,
  width: number,
): PgTable {
  const disks: Id[] = []
  const indexOf = new Map<Id, number>()
  const slots = new Uint16Array(pgs * width).fill(HOLE)
  for (const pg of policy.pgs) {
    // A successor is listed before the member that it replaces.
    const isFirst = (_: Id, at: number) => pg.positions!.indexOf(pg.positions![at]) === at
    const members = hasShards(pg) ? pg.members.filter(isFirst) : pg.members
    members.slice(0, width).forEach((id, position) => {
      let at = indexOf.get(id)
      if (at === undefined) {
        at = disks.push(id) - 1
        indexOf.set(id, at)
      }
      slots[pg.index * width + position] = at
    })
  }
  return { name: policy.name, pgs, width, disks, slots }
}

/**
 * A change of one PG's members that starts at least one copy (fill) to a new member, and is
 * therefore subject to the limits.
 */
interface Candidate {
  readonly change: RowChange
  /** Disks that the change starts to fill. */
  readonly fills: readonly Id[]
  /** Disks whose fill the change cancels. */
  readonly drops: readonly Id[]
  /** Number of in-sync members that the PG could lose. PGs with fewer go first. */
  readonly spare: number
  /** Whether the change has to wait for a join that it would cancel. */
  readonly awaitsJoin: boolean
  /** Whether the PG has fewer in-sync members than its target has members. */
  readonly isDegraded: boolean
  readonly order: number
}

function scanRow(
  policy: PolicyMigration,
  index: number,
  current: CurrentPg | undefined,
  scan: Scan,
): void {
  const { throttle, changes, candidates } = scan
  const target = targetRow(policy.target, index)
  const { dataShards = 1 } = policy
  if (target.length === 0) return
  if (current === undefined) {
    // A new row holds no data, so it costs nothing. It needs enough available members for a read,
    // or it might never be able to serve.
    if (target.filter(scan.isAvailable).length >= dataShards) {
      changes.push({ policy: policy.name, index, members: target, leaving: [] })
    } else scan.stranded++
    return
  }
  if (!hasSources(current, dataShards, scan)) {
    scan.stranded++
    return
  }
  const { width } = policy.target
  const isDisputed = policy.disputed?.has(index) === true
  const facts = isDisputed ? keepingAll(scan) : scan
  const { members, leaving, stuck } = hasShards(current)
    ? nextShardRow(current, target, { width, dataShards }, facts)
    : nextReplicaRow(current, target, width, facts)
  scan.stuck += stuck
  const filling = current.members.filter(id => !current.in_sync.includes(id))
  const inSyncCount = countInSync(current)
  const isDegraded = inSyncCount < target.length
  const mustWait = isDisputed && canLoseMember(current, dataShards, scan.isAvailable)
  for (const disk of filling) {
    const state = needsFullRebuild(current, disk) ? throttle.stateOfFill(disk) : null
    if (state !== null) scan.copies.push({ state: mustWait ? 'disputed' : state, disk, isDegraded })
  }
  if (!mustWait) throttle.count(filling, 1)
  const row = [...members, ...leaving]
  if (isSameRow(current, row)) return
  const change = { policy: policy.name, index, members, leaving }
  const fills = members.filter(id => !current.members.includes(id))
  const drops = filling.filter(id => !row.includes(id))
  const awaitsJoin = hasShards(current) && row.some(id => id === current.joining?.disk)
  if (mustWait) {
    for (const disk of fills) scan.copies.push({ state: 'disputed', disk, isDegraded })
    const onlyDrops = fills.length === 0 && row.length < current.members.length
    if (onlyDrops && !awaitsJoin) changes.push(change)
  } else if (fills.length > 0) {
    const spare = inSyncCount - dataShards
    candidates.push({ change, fills, drops, spare, awaitsJoin, isDegraded, order: mix32(index) })
  } else if (!awaitsJoin) {
    // The change only drops or reorders members, so it moves no data.
    changes.push(change)
    throttle.count(drops, -1)
  }
}

/**
 * Returns whether the PG has enough valid, available in-sync members to copy from. Otherwise the
 * row must not change: stale members may be all that remains, and a store deletes its data as soon
 * as the row no longer lists it. A PG whose loss the operator has accepted needs replacements.
 */
function hasSources(current: CurrentPg, dataShards: number, { isAvailable }: Scan): boolean {
  return (
    countUsable(current, isAvailable) >= dataShards ||
    isRecovering(current, dataShards, isAvailable)
  )
}

/**
 * Returns whether a PG already has exactly its planned members, all in sync and at distinct
 * positions. This is the fast path for nearly all PGs.
 */
function isAtTarget(table: PgTable, current: CurrentPg | undefined): boolean {
  if (current === undefined || countInSync(current) !== current.members.length) return false
  const first = current.index * table.width
  for (let position = 0; position < table.width; position++) {
    const disk = table.slots[first + position]
    const expected = disk === HOLE ? undefined : table.disks[disk]
    if (current.members[position] !== expected) return false
  }
  return current.members.length <= table.width
}

function targetRow(table: PgTable, index: number): Id[] {
  const row: Id[] = []
  for (let at = index * table.width; at < (index + 1) * table.width; at++) {
    const disk = table.slots[at]
    if (disk !== HOLE) row.push(table.disks[disk])
  }
  return row
}

/**
 * Returns whether a PG has the members in `row`. For replicas, the order must match too, because it
 * tells those that stay from those that leave. For shards, the order does not matter.
 */
function isSameRow(current: CurrentPg, row: readonly Id[]): boolean {
  const { members } = current
  if (members.length !== row.length) return false
  return row.every((id, at) => (hasShards(current) ? members.includes(id) : members[at] === id))
}

/**
 * Counts the copies to new PG members (fills) that are in progress per disk, per peer and in total,
 * and enforces the limits.
 */
class FillThrottle {
  readonly #limits: BatchLimits
  readonly #peerOf: Map<Id, Id>
  readonly #inactive: ReadonlySet<Id>
  readonly #ofDisk = new Map<Id, number>()
  readonly #ofPeer = new Map<Id, number>()
  running = 0

  constructor(topology: Topology, limits: BatchLimits) {
    const { perDisk, perPeer, total } = limits
    for (const [name, limit] of Object.entries({ perDisk, perPeer, total })) {
      if (Number.isSafeInteger(limit) && limit >= 0) continue
      throw new PlacementError(
        'bad_limits',
        `${name} is ${String(limit)}`,
        'limits must be non-negative integers',
      )
    }
    this.#limits = limits
    this.#peerOf = new Map(topology.disks.map(disk => [disk.id, disk.peer]))
    const isInactive = ({ id, state }: TopologyDisk) =>
      state === 'down' ||
      state === 'out' ||
      limits.available?.has(id) === false ||
      limits.withoutRoom?.has(id) === true
    this.#inactive = new Set(topology.disks.filter(isInactive).map(one => one.id))
  }

  /** Returns the state of a fill that has started on `disk`, or null if the disk is inactive. */
  stateOfFill(disk: Id): PendingCopy['state'] | null {
    if (this.#isSuspended(disk)) return 'no_space'
    return this.#inactive.has(disk) ? null : 'running'
  }

  /**
   * Adjusts the counts. Fills on unavailable, out or full disks make no progress and are ignored.
   */
  count(disks: readonly Id[], change: 1 | -1): void {
    for (const disk of disks) {
      if (this.#inactive.has(disk) || this.#isSuspended(disk)) continue
      const peer = this.#peer(disk)
      this.#ofDisk.set(disk, (this.#ofDisk.get(disk) ?? 0) + change)
      this.#ofPeer.set(peer, (this.#ofPeer.get(peer) ?? 0) + change)
      this.running += change
    }
  }

  /**
   * Replaces `drops` with `fills` in the counts if all limits still hold. Returns whether it did.
   */
  admit(fills: readonly Id[], drops: readonly Id[]): boolean {
    if (fills.some(disk => this.#inactive.has(disk))) return false
    this.count(drops, -1)
    this.count(fills, 1)
    if (this.running <= this.#limits.total && fills.every(disk => this.#isWithinLimits(disk)))
      return true
    this.count(fills, -1)
    this.count(drops, 1)
    return false
  }

  #isSuspended(disk: Id): boolean {
    return this.#limits.space?.suspended.has(disk) === true
  }

  #isWithinLimits(disk: Id): boolean {
    const ofDisk = this.#ofDisk.get(disk) ?? 0
    const ofPeer = this.#ofPeer.get(this.#peer(disk)) ?? 0
    return ofDisk <= this.#limits.perDisk && ofPeer <= this.#limits.perPeer
  }

  /**
   * Returns the peer of a disk. A disk that is still in a row but no longer in the topology counts
   * as a peer of its own.
   */
  #peer(disk: Id): Id {
    return this.#peerOf.get(disk) ?? disk
  }
}
