// Peers and disks that are lost again and again. Each loss makes clients wait, so that one is given
// ever more time before its copies are brought up to date anew. It is a pure function of the events.
import { type ClusterState, type EventRecord, peerName } from '../../data/state.ts'
import type { Finding } from './status.ts'

export interface FlapBackoff {
  /** `peer 3`, `disk 4`: the subject of the events. */
  subject: string
  losses: number
  /** Wall clock. */
  untilMs: number
}

const windowMs = 600_000
/** Events closer together tell of one loss: of several disks, or groups in turn. */
const oneLossMs = 5_000
/** The first losses may be anything; from the next on it waits so long, twice as long each time. */
const freeLosses = 2
const firstHoldMs = 5_000

/** `mostMs`: longest wait. */
export function flapBackoffs(state: ClusterState, nowMs: number, mostMs: number): FlapBackoff[] {
  return [...countIncidents(state, nowMs, isLoss)].flatMap(([subject, { count, lastMs }]) => {
    if (count <= freeLosses) return []
    const holdMs = Math.min(firstHoldMs * 2 ** (count - freeLosses - 1), mostMs)
    return nowMs < lastMs + holdMs ? [{ subject, losses: count, untilMs: lastMs + holdMs }] : []
  })
}

/**
 * By subject: how many times it happened lately, and when last. Nothing counts that lies in the future:
 * clocks are set back, too.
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
    // Counted from its first event: losses that follow each other closely are no single long one.
    const isSame = before !== undefined && event.time_ms - before.beganMs < oneLossMs
    const count = (before?.count ?? 0) + (isSame ? 0 : 1)
    const beganMs = isSame ? before.beganMs : event.time_ms
    times.set(event.subject, { count, beganMs, lastMs: event.time_ms })
  }
  return times
}

export function flappingDisks(
  state: ClusterState,
  held: readonly FlapBackoff[],
): ReadonlySet<number> {
  const subjects = new Set(held.map(hold => hold.subject))
  const isHeld = (id: number, peer: number) =>
    subjects.has(`disk ${id}`) || subjects.has(`peer ${peer}`)
  return new Set(state.disks.filter(({ id, peer }) => isHeld(id, peer)).map(disk => disk.id))
}

/** Whoever was told to go does not come back. */
function isLoss({ code, message }: EventRecord): boolean {
  return code === 'member_removed' && !message.endsWith('as ordered')
}

export function flappingFindings(state: ClusterState, held: readonly FlapBackoff[]): Finding[] {
  return held.map(hold => ({
    health: 'warn' as const,
    code: 'held_back',
    message:
      `${nameOf(state, hold.subject)} was lost ${hold.losses} times within ten minutes: copies on it ` +
      `are brought up to date again at ${new Date(hold.untilMs).toISOString()}, or where too few are left`,
    next: 'see to its network, power and disks: shoal event list',
  }))
}

function nameOf(state: ClusterState, subject: string): string {
  const [kind, id] = subject.split(' ')
  return kind === 'peer' ? `peer ${peerName(state, Number(id))}` : subject
}

/** The first wait; twice as long each time. */
const firstWaitMs = 5_000

/** `mostMs`: longest wait, if that is longer than the first one. */
export function disksInJoinBackoff(
  state: ClusterState,
  nowMs: number,
  mostMs: number,
): ReadonlySet<number> {
  const longestMs = Math.max(mostMs, firstWaitMs)
  const times = countIncidents(state, nowMs, isWithoutRoom)
  const waits = state.disks.filter(disk => {
    const found = times.get(`disk:${disk.id}`)
    if (found === undefined) return false
    return nowMs < found.lastMs + Math.min(firstWaitMs * 2 ** (found.count - 1), longestMs)
  })
  return new Set(waits.map(disk => disk.id))
}

function isWithoutRoom({ code }: EventRecord): boolean {
  return code === 'join_without_room' || code === 'join_without_source'
}
