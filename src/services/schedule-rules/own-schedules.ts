// Identifies the snapshots that a volume's own schedule has taken. Retention, the limit on snapshot space
// and the list of protections must agree on them.
import { formatInterval } from '../../common/duration.ts'
import type { SnapshotRecord } from '../../data/state.ts'

/** Returns the text with which the names of a schedule's snapshots begin. */
export function scheduledPrefix(everyMs: number): string {
  return `auto-${formatInterval(everyMs)}-`
}

/**
 * Returns whether the volume's own schedule with this interval has taken a snapshot. A named schedule
 * records its interval too, and the operator keeps such a snapshot by removing its label.
 */
export function isOfOwnSchedule(snapshot: SnapshotRecord, everyMs: number): boolean {
  const { schedule_ms, name } = snapshot
  return schedule_ms === everyMs && name.startsWith(scheduledPrefix(everyMs))
}
