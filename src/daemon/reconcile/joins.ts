// Chooses which out-of-sync members start joining next, within the concurrency limits, and cancels
// joins whose disk has failed or is almost full. PGs with the least redundancy go first.
// `decide` calls this in each pass.

import { widthMax } from '../../common/erasure-code.ts'
import {
  canLoseMember,
  countInSync,
  countUsable,
  hasShards,
  isRecovering,
  needsFullRebuild,
} from '../../common/shards.ts'
import type { Command } from '../../data/command.ts'
import { excludedDisks } from '../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  isNewMember,
  memberNoun,
  type PgRecord,
  type PolicyRecord,
  vacancyHolders,
  width,
} from '../../data/state.ts'
import { disputedPgs } from '../../services/cluster/disputed-pgs.ts'
import { movementLimits } from '../../services/cluster/tasks/movement-limits.ts'

/** Maximum number of members that a head writes to: the in-sync set plus the joiner. */
const targetsMax = { replica: 8, shard: 2 * widthMax + 1 }
/**
 * Number of resyncs that count as one rebuild against the limits. A resync transfers little, so its
 * two consensus commands dominate its duration. Each store limits its own transfers.
 */
const resyncsPerRebuild = 8

/**
 * The number of epochs that `cluster recover` skips (`RECOVERY_JUMP`). A member that has been
 * absent for more epochs needs a full rebuild.
 */
const recoveryJump = 2 ** 16

/** The configured limits on joins, which are the resyncs and rebuilds of PG members. */
export interface JoinLimits {
  /** Maximum number of concurrent rebuilds in the cluster. */
  joinsMax: number
  /** Upper bound of the backoff before a flapping or failing disk may join again. */
  backoffMsMax: number
}

/** IDs of the disks whose joins are delayed. */
export interface DelayedDisks {
  /** The disks on which a join has recently failed, so that another one would not help any PG. */
  withoutRoom: ReadonlySet<number>
  /** The disks that have failed repeatedly. They join only PGs that cannot do without them. */
  flapping: ReadonlySet<number>
  /** The disks that are too full for new replicas. Their existing replicas still resync. */
  suspended: ReadonlySet<number>
}

interface Candidate {
  policy: number
  pg: PgRecord
  disk: number
  /** Number of in-sync members that the PG could lose; lower numbers have priority. */
  spare: number
}

/**
 * Returns one `pg_join` command with all joins that may start now, if any. It also cancels the joins that
 * must yield to another member (see `JoinOrder`).
 */
export function planJoins(
  state: ClusterState,
  presentDisks: ReadonlySet<number>,
  delayed: DelayedDisks,
  limits: JoinLimits,
): Command[] {
  const load = new JoinLoad(state, limits)
  const excluded = excludedDisks(state)
  const order = new JoinOrder(state, excluded)
  const isKept = (disk: number) => !excluded.has(disk)
  const swaysVote = swaysVoteIn(state, presentDisks)
  const candidates = state.policies
    .flatMap(policy =>
      policy.pgs.flatMap((pg): Candidate[] => {
        // The flapping backoff and a pause apply only to PGs that have enough replicas as they are.
        // Those of excluded peers do not count, because the heads may be waiting for their eviction.
        const inSync = countInSync(pg)
        const spare = inSync - dataShards(policy)
        const kept = excluded.size === 0 ? inSync : countUsable(pg, isKept)
        const hasEnough = kept > dataShards(policy) && kept >= policy.min_in_sync
        if (state.tasks.is_rebuild_paused && hasEnough && inSync < width(policy)) return []
        const mayJoin = (disk: number) =>
          presentDisks.has(disk) &&
          !swaysVote(policy, pg, disk) &&
          !delayed.withoutRoom.has(disk) &&
          !(delayed.suspended.has(disk) && isNewMember(pg, disk)) &&
          !(excluded.has(disk) && inSync >= policy.min_in_sync) &&
          !(hasEnough && delayed.flapping.has(disk))
        const vacated = pg.joining ? { ...pg, joining: null } : pg
        const joiners = joinersOf(policy, vacated, presentDisks).filter(mayJoin)
        const disk = order.next(policy, pg, joiners)
        return disk === undefined ? [] : [{ policy: policy.id, pg, disk, spare }]
      }),
    )
    .sort((a, b) => a.spare - b.spare || a.policy - b.policy || a.pg.index - b.pg.index)
  const cancels = candidates.flatMap(({ policy, pg }) => cancelOf(policy, pg))
  const admitted = candidates.filter(one => !one.pg.joining && load.admit(one.pg, one.disk))
  if (admitted.length === 0) return cancels
  const items = admitted.map(({ policy, pg, disk }) => ({
    pg: { policy, index: pg.index },
    disk,
    expected: pg.epoch,
  }))
  return [...cancels, { type: 'pg_join', items }]
}

/** Returns the command that cancels the PG's join, if it has one. */
function cancelOf(policy: number, { index, epoch, joining }: PgRecord): Command[] {
  if (joining === null) return []
  return [{ type: 'pg_cancel_join', pg: { policy, index }, disk: joining.disk, expected: epoch }]
}

/**
 * Cancels joins to absent disks, which would block other joins and all writes to their PGs, and
 * copies of new replicas to the `suspended` disks, which would take the last of their space. It also
 * cancels a join that would sway the vote on a block whose replicas differ.
 */
export function planCancels(
  state: ClusterState,
  presentDisks: ReadonlySet<number>,
  suspended: ReadonlySet<number>,
): Command[] {
  const swaysVote = swaysVoteIn(state, presentDisks)
  return state.policies.flatMap(policy =>
    policy.pgs.flatMap((row): Command[] => {
      const { joining } = row
      if (joining === null) return []
      const isSuspended = suspended.has(joining.disk) && isNewMember(row, joining.disk)
      const isHarmful = isSuspended || swaysVote(policy, row, joining.disk)
      if (presentDisks.has(joining.disk) && !isHarmful) return []
      return cancelOf(policy.id, row)
    }),
  )
}

/**
 * Returns a test of whether a join could let a copy outvote the replica that differs from its source
 * (docs/internals/protocol.md, rule 63). That is so if the joiner copies everything, or if the PG has
 * more members than its width, so that one of them may be such a copy. A PG that cannot lose another member
 * admits every join.
 */
function swaysVoteIn(state: ClusterState, present: ReadonlySet<number>) {
  const disputed = new Map(state.policies.map(policy => [policy.id, disputedPgs(state, policy)]))
  return (policy: PolicyRecord, pg: PgRecord, disk: number): boolean =>
    disputed.get(policy.id)!.has(pg.index) &&
    canLoseMember(pg, dataShards(policy), one => present.has(one)) &&
    (needsFullRebuild(pg, disk) || pg.members.length > width(policy))
}

/** Returns the members that could join next, best first. One member joins at a time. */
function joinersOf(policy: PolicyRecord, pg: PgRecord, present: ReadonlySet<number>): number[] {
  if (pg.joining !== null || pg.in_sync.length >= targetsMax[memberNoun(policy)]) return []
  const others = pg.members.filter(disk => !pg.in_sync.includes(disk))
  if (others.length === 0) return []
  const isPresent = (disk: number) => present.has(disk)
  if (isRecovering(pg, dataShards(policy), isPresent)) {
    // Each of these joins gives up the rows that the joiner lacks. A member with older data, or
    // with none, must therefore not overtake one that is only delayed.
    const vacant = vacancyHolders(pg).filter(isPresent)
    const valid = vacant.filter(disk => !needsFullRebuild(pg, disk))
    return valid.length > 0 ? valid.slice(0, 1) : vacant
  }
  if (countUsable(pg, isPresent) < dataShards(policy)) return []
  // Restoring a missing shard is more urgent than moving one.
  return hasShards(pg) ? [...vacancyHolders(pg), ...others] : others
}

/** The ranks of the members that wait to join a PG. The lowest one joins first. */
const joinRank = { nearSource: 0, normal: 1, excluded: 2 }

/**
 * Chooses among the members that could join a PG. Only one joins at a time, so a member that reaches no
 * source would keep the others waiting. That is likely for an excluded peer. It is also possible for a
 * peer in another zone, which is not excluded while no head waits for it (docs/internals/paths.md).
 */
class JoinOrder {
  readonly #excluded: ReadonlySet<number>
  readonly #zoneOf: ReadonlyMap<number, string | undefined>

  constructor(state: ClusterState, excludedDisks: ReadonlySet<number>) {
    const zones = new Map(state.peers.map(peer => [peer.id, peer.domains.zone]))
    this.#zoneOf = new Map(state.disks.map(disk => [disk.id, zones.get(disk.peer)]))
    this.#excluded = excludedDisks
  }

  /** Returns the first of the best `joiners`, unless a member that ranks as well is already joining. */
  next(policy: PolicyRecord, pg: PgRecord, joiners: readonly number[]): number | undefined {
    const rank = (disk: number) => this.#rank(policy, pg, disk)
    const [best] = joiners.toSorted((a, b) => rank(a) - rank(b))
    if (best === undefined || pg.joining === null) return best
    return rank(best) < rank(pg.joining.disk) ? best : undefined
  }

  #rank(policy: PolicyRecord, pg: PgRecord, disk: number): number {
    if (this.#excluded.has(disk)) return joinRank.excluded
    const zone = this.#zoneOf.get(disk)
    const lacksReplicas = !hasShards(pg) && countInSync(pg) < policy.min_in_sync
    if (!lacksReplicas || !zone) return joinRank.normal
    const hasSource = pg.in_sync.some(source => this.#zoneOf.get(source) === zone)
    // Writes are blocked, so a long rebuild must not displace a resync that may well succeed.
    const isResync = costOf(pg, disk) < resyncsPerRebuild
    return hasSource && isResync ? joinRank.nearSource : joinRank.normal
  }
}

/** Counts running and admitted joins per disk and peer. */
class JoinLoad {
  readonly #peerOf: ReadonlyMap<number, number>
  readonly #bounds: { disk: number; peer: number; total: number }
  readonly #ofDisk = new Map<number, number>()
  readonly #ofPeer = new Map<number, number>()
  #total = 0

  constructor(state: ClusterState, limits: JoinLimits) {
    const { per_disk, per_peer, total } = movementLimits(state)
    this.#peerOf = new Map(state.disks.map(disk => [disk.id, disk.peer]))
    // A limit of zero would leave PGs degraded permanently.
    const bound = (limit: number) => Math.max(1, limit) * resyncsPerRebuild
    this.#bounds = {
      disk: bound(per_disk),
      peer: bound(per_peer),
      total: bound(Math.min(total, limits.joinsMax)),
    }
    for (const pg of state.policies.flatMap(policy => policy.pgs)) {
      if (pg.joining) this.#add(pg.joining.disk, costOf(pg, pg.joining.disk))
    }
  }

  /**
   * Counts a new join to `disk` and returns true, unless the limits on concurrent joins are used
   * up. Any remaining budget suffices, so that a stream of resyncs cannot starve a rebuild.
   */
  admit(pg: PgRecord, disk: number): boolean {
    const ofDisk = this.#ofDisk.get(disk) ?? 0
    const ofPeer = this.#ofPeer.get(this.#peerOf.get(disk) ?? 0) ?? 0
    const { disk: perDisk, peer: perPeer, total } = this.#bounds
    if (this.#total >= total || ofDisk >= perDisk || ofPeer >= perPeer) return false
    this.#add(disk, costOf(pg, disk))
    return true
  }

  #add(disk: number, cost: number): void {
    const peer = this.#peerOf.get(disk) ?? 0
    this.#ofDisk.set(disk, (this.#ofDisk.get(disk) ?? 0) + cost)
    this.#ofPeer.set(peer, (this.#ofPeer.get(peer) ?? 0) + cost)
    this.#total += cost
  }
}

/** Returns the cost of a join in resyncs. A member that kept its earlier data needs only one. */
function costOf(pg: PgRecord, disk: number): number {
  const isRecent = (outAt: number) => outAt > 0 && pg.epoch - outAt < recoveryJump
  const isResync = pg.out.some(one => one.disk === disk && isRecent(one.out_at) && !one.full)
  return isResync ? 1 : resyncsPerRebuild
}
