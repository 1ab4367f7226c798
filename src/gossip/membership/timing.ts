// The intervals and timeouts of gossip, which depend on the settings and on the size of the cluster
// (docs/internals/formats/gossip.md, sections 3 and 5). They keep a peer's idle cost flat as it grows.
import { fullMeshMax } from '../limits.ts'

/** The settings `gossip.digest_interval`, `gossip.sync_interval` and `gossip.down_after`. */
export interface GossipTimes {
  digestMs: number
  syncMs: number
  downAfterMs: number
}

/** The timeouts of one cluster, in milliseconds. */
export interface Timeouts {
  /** Whether heartbeats show which members are running. Otherwise digests do. */
  usesHeartbeats: boolean
  /** How long a member may show no sign of life before it counts as suspect or down. */
  memberMs: number
  /** How long a link may deliver nothing before it is probed. */
  linkMs: number
}

/** The time in which a link that was closed can be dialled again, even if the first attempt stalls. */
export const redialMs = 15_000

const digestsMissedMax = 2
/** The time by which a digest may be late in a full mesh before its link is probed. */
const digestDelayMsMax = 5_000
/** The time that each member adds to the interval between digests, so that peers stay mostly idle. */
const msPerMember = 2_000
/**
 * The longest interval while digests are the signs of life in a full mesh, so that a silent member is
 * noticed within a minute.
 */
const plateauMs = 30_000
/** The interval for each member beyond 100 that release 3.0 expects. */
const msPerMemberMin = 300
/**
 * The age at which a member counts as down where heartbeats are used. That of a running member stays
 * below 35 s among 1,000, which leaves 15 s for stalls.
 */
const ageMsMax = 50_000
/** The silence after which a link has certainly missed a heartbeat. */
const heartbeatOverdueMs = 20_000

/** `hasOldPeers` means that a member may run release 3.0, which neither sends nor reads heartbeats. */
function usesHeartbeats(members: number, hasOldPeers: boolean): boolean {
  return members > fullMeshMax && !hasOldPeers
}

/** Returns the interval between unchanged digests, which is at least `shortestMs`. */
export function digestIntervalMs(
  members: number,
  shortestMs: number,
  hasOldPeers: boolean,
): number {
  const unlimitedMs = members * msPerMember
  if (usesHeartbeats(members, hasOldPeers)) return Math.max(shortestMs, unlimitedMs)
  return Math.max(shortestMs, Math.min(unlimitedMs, plateauMs), members * msPerMemberMin)
}

/** Returns the timeouts in a cluster of `members` peers. */
export function timeoutsOf(members: number, times: GossipTimes, hasOldPeers: boolean): Timeouts {
  if (usesHeartbeats(members, hasOldPeers)) {
    const memberMs = Math.max(times.downAfterMs, ageMsMax)
    return { usesHeartbeats: true, memberMs, linkMs: heartbeatOverdueMs }
  }
  const intervalMs = digestIntervalMs(members, times.digestMs, hasOldPeers)
  const missedMs = digestsMissedMax * intervalMs
  // In a full mesh, a probe or a dial asks the member itself, so no second digest need be awaited.
  const timeoutMs = (delayMs: number) => {
    const silenceMs = members > fullMeshMax ? missedMs : Math.min(missedMs, intervalMs + delayMs)
    return Math.max(times.downAfterMs, silenceMs)
  }
  return {
    usesHeartbeats: false,
    memberMs: timeoutMs(redialMs),
    linkMs: timeoutMs(digestDelayMsMax),
  }
}
