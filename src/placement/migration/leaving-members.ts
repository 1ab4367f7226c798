// Chooses which outgoing members a PG retains while their replacements are being filled. `batch.ts`
// calls it for every row that differs from its target.

import { mediumOf } from '../../common/media.ts'
import {
  countUsable,
  memberPosition,
  needsFullRebuild,
  type PgMembership,
} from '../../common/shards.ts'
import type { Id, TopologyDisk } from '../types.ts'

type DisksById = ReadonlyMap<Id, TopologyDisk>
type Pg = PgMembership<Id>

/** What is known about the disks while a batch is computed. */
export interface DiskFacts {
  readonly disksById: DisksById
  readonly isAvailable: (disk: Id) => boolean
  /** Returns whether a disk was marked `out` only for being absent, and so may return. */
  readonly mayReturn: (disk: Id) => boolean
  /** Returns whether a disk may hold the only good data, as one that a cluster recovery still misses. */
  readonly isAwaited: (disk: Id) => boolean
}

/** Returns the facts under which a row keeps every member that the operator has not removed. */
export function keepingAll(facts: DiskFacts): DiskFacts {
  const isAwaited = (id: Id) => facts.isAwaited(id) || facts.mayReturn(id) || isInService(id, facts)
  return { ...facts, isAwaited }
}

/** The next member list of a PG on its way to the planned one. */
export interface NextRow {
  readonly members: readonly Id[]
  /** The outgoing members that stay for now. */
  readonly leaving: readonly Id[]
  /** How many of those stay because they have no possible replacement. */
  readonly stuck: number
}

/**
 * Returns the next row of a replicated PG.
 *
 * An in-sync member leaves only in exchange for a target member that is in sync and available,
 * since an unavailable one may never return. This keeps as many replicas as the row is wide, and a
 * head never writes to many more.
 *
 * Out-of-sync members also stay if they have no replacement, because they can resync, whereas a
 * store deletes the replica of a row that does not list it. Members that may return stay until two
 * replicas are in sync: should the only in-sync replica be lost, theirs is the best one left.
 */
export function nextReplicaRow(
  current: Pg,
  members: readonly Id[],
  width: number,
  facts: DiskFacts,
): NextRow {
  const { isAvailable } = facts
  const mayStay = (id: Id) => isInService(id, facts)
  const settled = members.filter(id => current.in_sync.includes(id) && isAvailable(id))
  const outgoing = current.members.filter(id => !members.includes(id))
  const isDone = settled.length === members.length
  const inSync = outgoing.filter(id => current.in_sync.includes(id) && (!isDone || mayStay(id)))
  const kept = chooseRetained(inSync, settled, Math.max(0, width - settled.length), facts, members)
  const stale = outgoing.filter(id => !current.in_sync.includes(id) && mayStay(id))
  const holes = Math.max(0, width - members.length - kept.filter(mayStay).length)
  const keptStale = chooseRetained(stale, [...settled, ...kept], holes, facts)
  const lacksRedundancy = current.in_sync.filter(isAvailable).length < Math.min(2, width)
  const isFallback = (id: Id) =>
    lacksRedundancy && facts.mayReturn(id) && !needsFullRebuild(current, id)
  const stays = (id: Id) => kept.includes(id) || keptStale.includes(id) || facts.isAwaited(id)
  // Preserve their order, so that a member falling out of sync does not change the row.
  const leaving = outgoing.filter(id => stays(id) || isFallback(id))
  return { members, leaving, stuck: keptStale.length + (isDone ? kept.length : 0) }
}

/**
 * Returns the next row of an erasure-coded PG. The rules are those of `nextReplicaRow`, but they
 * apply to each position, because only the successor at its own position can replace a member. The
 * cluster state assigns the positions of new members.
 */
export function nextShardRow(
  current: Pg,
  target: readonly Id[],
  { width, dataShards }: { width: number; dataShards: number },
  facts: DiskFacts,
): NextRow {
  const isInSync = (id: Id) => current.in_sync.includes(id)
  const isValid = (id: Id) => !needsFullRebuild(current, id)
  const isUsable = (id: Id) => isInSync(id) && isValid(id) && facts.isAvailable(id)
  const mayStay = (id: Id) => isInService(id, facts)
  const members = onePerPosition(current, target, id => Number(isUsable(id)) + Number(isInSync(id)))
  const settled = members.filter(isUsable)
  const isDone = settled.length === target.length && settled.length >= dataShards
  // Without a spare shard, one more failure makes any stale shard worth having.
  const lacksRedundancy = countUsable(current, facts.isAvailable) <= dataShards
  const isFallback = (id: Id) =>
    lacksRedundancy && !isInSync(id) && isValid(id) && (facts.mayReturn(id) || mayStay(id))
  const kept: Id[] = []
  let stuck = 0
  for (const holders of Map.groupBy(current.members, id => memberPosition(current, id)).values()) {
    const successor = holders.find(id => members.includes(id))
    if (successor !== undefined && isUsable(successor)) continue
    const outgoing = holders.filter(id => id !== successor)
    const inSync = outgoing.filter(id => isInSync(id) && (!isDone || mayStay(id)))
    const valid = inSync.filter(isValid)
    const serving = chooseRetained(valid.length > 0 ? valid : inSync, settled, 1, facts)
    const isHole = successor === undefined && target.length < width && !serving.some(mayStay)
    const stale = outgoing.filter(id => isHole && !isInSync(id) && mayStay(id))
    const keptStale = chooseRetained(stale, settled, 1, facts)
    kept.push(...serving, ...keptStale, ...outgoing.filter(isFallback))
    stuck += keptStale.length + (isDone ? serving.length : 0)
  }
  const leaving = current.members.filter(
    id => !members.includes(id) && (kept.includes(id) || facts.isAwaited(id)),
  )
  return { members, leaving, stuck }
}

/**
 * Returns `target` with at most one existing member for each position. A new plan can want both a
 * leaving member and its successor. Only the one of higher `rank` keeps the position; the other has
 * to leave the row, and is then added again at a vacant position.
 */
function onePerPosition(current: Pg, target: readonly Id[], rank: (disk: Id) => number): Id[] {
  const holders = new Map<number, Id>()
  for (const id of current.members.filter(one => target.includes(one))) {
    const other = holders.get(memberPosition(current, id))
    if (other === undefined || rank(id) > rank(other)) holders.set(memberPosition(current, id), id)
  }
  const isNew = (id: Id) => !current.members.includes(id)
  return target.filter(id => isNew(id) || holders.get(memberPosition(current, id)) === id)
}

function isInService(id: Id, { disksById }: DiskFacts): boolean {
  return (disksById.get(id)?.state ?? 'out') !== 'out'
}

/**
 * Returns at most `count` of `others` to retain, in their original order. `settled` lists the
 * members that stay in any case.
 *
 * Unavailable disks are dropped first, because they may never return, and then disks that are
 * `out`. Next come disks that share a failure domain with another replica, so that the remaining
 * replicas are as far apart as possible. Among equals, a medium that has more replicas than in `target`
 * gives one up, so that a new hard disk does not displace the only replica on flash.
 */
export function chooseRetained(
  others: readonly Id[],
  settled: readonly Id[],
  count: number,
  { disksById: disks, isAvailable }: Pick<DiskFacts, 'disksById' | 'isAvailable'>,
  target: readonly Id[] = [],
): Id[] {
  const kept = others.slice()
  const mediumAt = (id: Id) => mediumOf(disks.get(id)?.class ?? '')
  const countLike = (id: Id, all: readonly Id[]) =>
    all.filter(other => mediumAt(other) === mediumAt(id)).length
  while (kept.length > count) {
    const replicas = [...settled, ...kept]
    const penalties = kept.map(
      id =>
        (isAvailable(id) ? 0 : UNAVAILABLE) +
        (countLike(id, replicas) > countLike(id, target) ? SURPLUS_MEDIUM : 0) +
        penaltyOf(id, replicas, disks),
    )
    kept.splice(penalties.lastIndexOf(Math.max(...penalties)), 1)
  }
  return kept
}

// Penalties; the member with the highest sum is dropped first.
const UNAVAILABLE = 256
const OUT = 128
const SAME_DRIVE = 64
const SAME_LOG = 32
const SAME_PEER = 16
const SAME_RACK = 8
const SAME_ZONE = 4
const SURPLUS_MEDIUM = 2
const DRAINING = 1

function penaltyOf(id: Id, replicas: readonly Id[], disks: DisksById): number {
  const own = disks.get(id)
  if (own === undefined || own.state === 'out') return OUT
  const rest = replicas.filter(other => other !== id).flatMap(other => disks.get(other) ?? [])
  const shares = (domainOf: (disk: TopologyDisk) => string) =>
    rest.some(other => domainOf(other) === domainOf(own))
  return (
    (shares(driveOf) ? SAME_DRIVE : 0) +
    (shares(logOf) ? SAME_LOG : 0) +
    (shares(disk => `${disk.peer}`) ? SAME_PEER : 0) +
    (shares(rackOf) ? SAME_RACK : 0) +
    (shares(zoneOf) ? SAME_ZONE : 0) +
    (own.state === 'draining' ? DRAINING : 0)
  )
}

function driveOf(disk: TopologyDisk): string {
  return disk.drive ? `drive ${disk.drive} of ${disk.peer}` : `disk ${disk.id}`
}

function logOf(disk: TopologyDisk): string {
  return disk.log ? `log ${disk.log} of ${disk.peer}` : `disk ${disk.id}`
}

/**
 * Returns the name of a disk's rack. A peer without a rack or zone is a failure domain of its own.
 */
function rackOf(disk: TopologyDisk): string {
  return disk.rack ? `rack ${disk.rack}` : `peer ${disk.peer}`
}

function zoneOf(disk: TopologyDisk): string {
  return disk.zone ? `zone ${disk.zone}` : rackOf(disk)
}
