// Computes exponential backoffs before a resync: for peers and disks that fail repeatedly (flap),
// and for disks on which joins fail. Every failure of an in-sync member stalls clients, so it is
// better not to readmit a flapping one at once. All functions are pure functions of the event log;
// the reconciler and `clusterStatus` call them.
import { type ClusterState, type EventRecord, peerName } from '../../data/state.ts'
import type { Finding } from './status.ts'

/** A flapping peer or disk whose resync is delayed. */
export interface FlapBackoff {
  /** The subject of its events, such as `peer 3` or `disk 4`. */
  subject: string
  /** Number of failures in the last ten minutes. */
  losses: number
  /** End of the backoff, in milliseconds since the Unix epoch. */
  untilMs: number
}

const windowMs = 600_000
/** Events within this time count as one incident, which can affect several disks or PGs. */
const incidentMs = 5_000
/** Failures that cause no backoff. The backoff starts with the next one and then doubles. */
const toleratedLosses = 2
const flapBackoffFirstMs = 5_000

/** Returns the backoffs in effect at wall-clock time `nowMs`. None is longer than `maxMs`. */
export function flapBackoffs(state: ClusterState, nowMs: number, maxMs: number): FlapBackoff[] {
  return [...countIncidents(state, nowMs, isLoss)].flatMap(([subject, { count, lastMs }]) => {
    if (count <= toleratedLosses) return []
    const backoffMs = Math.min(flapBackoffFirstMs * 2 ** (count - toleratedLosses - 1), maxMs)
    return nowMs < lastMs + backoffMs
      ? [{ subject, losses: count, untilMs: lastMs + backoffMs }]
      : []
  })
}

/**
 * Counts the recent incidents per event subject, among the events that `counts` accepts, and
 * returns the time of the latest. Events in the future are ignored, because clocks can be set back.
 */
export function countIncidents(
  state: ClusterState,
  nowMs: number,
  counts: (event: EventRecord) => boolean,
): ReadonlyMap<string, { count: number; lastMs: number }> {
  const times = new Map<string, { count: number; beganMs: number; lastMs: number }>()
  for (const event of state.events) {
    if (!counts(event) || event.time_ms > nowMs || nowMs - event.time_ms > windowMs) continue
    const before = times.get(event.subject)
    // An incident is measured from its first event. Otherwise a rapid series of failures would
    // count as a single long one.
    const isSame = before !== undefined && event.time_ms - before.beganMs < incidentMs
    const count = (before?.count ?? 0) + (isSame ? 0 : 1)
    const beganMs = isSame ? before.beganMs : event.time_ms
    times.set(event.subject, { count, beganMs, lastMs: event.time_ms })
  }
  return times
}

/** Returns the IDs of the disks that are in backoff, themselves or through their peer. */
export function flappingDisks(
  state: ClusterState,
  backoffs: readonly FlapBackoff[],
): ReadonlySet<number> {
  const subjects = new Set(backoffs.map(backoff => backoff.subject))
  const isDelayed = (id: number, peer: number) =>
    subjects.has(`disk ${id}`) || subjects.has(`peer ${peer}`)
  return new Set(state.disks.filter(({ id, peer }) => isDelayed(id, peer)).map(disk => disk.id))
}

/** An eviction that was ordered is not a failure: that member is not expected to return. */
function isLoss({ code, message }: EventRecord): boolean {
  return code === 'member_removed' && !message.endsWith('on request')
}

/** Returns one `held_back` warning for each flapping peer or disk. */
export function flappingFindings(state: ClusterState, backoffs: readonly FlapBackoff[]): Finding[] {
  return backoffs.map(backoff => ({
    health: 'warn' as const,
    code: 'held_back',
    message:
      `${nameOf(state, backoff.subject)} failed ${backoff.losses} times in ten minutes: its resync is delayed ` +
      `until ${new Date(backoff.untilMs).toISOString()}, except where too few replicas are left`,
    next: 'check its network, power and disks: shoal event list',
  }))
}

function nameOf(state: ClusterState, subject: string): string {
  const [kind, id] = subject.split(' ')
  return kind === 'peer' ? `peer ${peerName(state, Number(id))}` : subject
}

/** Backoff after the first failed join. It doubles with each further failure. */
const joinBackoffFirstMs = 5_000

/**
 * Returns the IDs of the disks on which no join should start yet, because a recent one found no
 * space or no reachable source.
 *
 * The remedies (deleting data, adding a disk, repairing a link) take time, and every abandoned join
 * costs work on all voters and on the PG's heads. `nowMs` is wall-clock time. `maxMs` caps the
 * backoff, but not below its initial value.
 */
export function disksInJoinBackoff(
  state: ClusterState,
  nowMs: number,
  maxMs: number,
): ReadonlySet<number> {
  const longestMs = Math.max(maxMs, joinBackoffFirstMs)
  const times = countIncidents(state, nowMs, isFailedJoin)
  const waits = state.disks.filter(disk => {
    const found = times.get(`disk:${disk.id}`)
    if (found === undefined) return false
    return nowMs < found.lastMs + Math.min(joinBackoffFirstMs * 2 ** (found.count - 1), longestMs)
  })
  return new Set(waits.map(disk => disk.id))
}

function isFailedJoin({ code }: EventRecord): boolean {
  return code === 'join_without_room' || code === 'join_without_source'
}
