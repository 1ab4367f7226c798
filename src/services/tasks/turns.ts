// Decides which jobs a peer runs when more are due than it has room for, as pure functions
// (docs/internals/backups.md). The earliest deadline goes first, and of equal ones the smaller job.
import { nextPeriodMs } from '../../common/calendar.ts'
import type { Job } from './job.ts'

/**
 * The most jobs of each kind that run at once for one target or remote. Each has its own queue, so
 * one that hangs delays no other.
 */
const turnsMax = {
  step: Infinity,
  mirror: 16,
  backup: 4,
  restore: 4,
  // Clients wait for these restores.
  fetch: Infinity,
  verify: 1,
  upkeep: 1,
  cleanup: 1,
  rebuild: 1,
}

/** A job that is running or due. */
export interface Contender extends Pick<Job, 'kind' | 'urgency'> {
  project: string | undefined
  isRunning: boolean
}

/**
 * Returns the cluster time by which a job should end: when its schedule takes the next copy. A job that has
 * missed that, or has no schedule, gets as much time again as it has had. So a transfer that takes days does
 * not keep its place indefinitely.
 */
export function deadlineOf({ urgency }: Pick<Job, 'urgency'>, nowMs: number): number {
  if (urgency?.sinceMs === undefined) return Infinity
  const { sinceMs, timings = [] } = urgency
  const nextMs = Math.min(...timings.map(one => nextPeriodMs(one, sinceMs)))
  return nowMs < nextMs && nextMs < Infinity ? nextMs : nowMs + (nowMs - sinceMs)
}

/** Returns the jobs, the most urgent first. Equal ones keep their order. */
export function byUrgency<T extends Pick<Job, 'urgency'>>(jobs: readonly T[], nowMs: number): T[] {
  const ranked = jobs.map(job => ({ job, deadlineMs: deadlineOf(job, nowMs) }))
  const bytesOf = (job: T) => job.urgency?.bytes ?? 0
  ranked.sort((one, other) =>
    one.deadlineMs === other.deadlineMs
      ? bytesOf(one.job) - bytesOf(other.job)
      : one.deadlineMs - other.deadlineMs,
  )
  return ranked.map(one => one.job)
}

/**
 * Returns the jobs of one queue to start and to interrupt. A job starts when it has its turn, and keeps
 * running if it loses that. Twice as many may run as have their turn; beyond that, the least urgent one is
 * interrupted, and resumes later. A restore is never interrupted.
 */
export function planTurns<T extends Contender>(
  queue: readonly T[],
  nowMs: number,
): { start: T[]; interrupt: T[] } {
  const { kind } = queue[0]!
  const running = queue.filter(one => one.isRunning)
  const ordered = byUrgency([...running, ...queue.filter(one => !one.isRunning)], nowMs)
  const turns = turnsOf(ordered, turnsMax[kind])
  const wanted = turns.filter(one => !one.isRunning)
  const start = wanted.slice(0, Math.max(2 * turnsMax[kind] - running.length, 0))
  const overtaken = ordered.filter(one => one.isRunning && !turns.includes(one)).reverse()
  const lacking = kind === 'restore' ? 0 : wanted.length - start.length
  return { start, interrupt: overtaken.slice(0, lacking) }
}

/**
 * Returns the jobs that may run now: the first `max` of `ordered`. A project that has none among
 * those gets one beyond the limit, so that one tenant cannot stop the jobs of the others.
 */
function turnsOf<T extends Contender>(ordered: readonly T[], max: number): T[] {
  const turns = ordered.slice(0, max)
  for (const job of ordered.slice(max))
    if (turns.length < 2 * max && turns.every(one => one.project !== job.project)) turns.push(job)
  return turns
}
