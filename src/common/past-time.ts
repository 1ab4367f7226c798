// Parses the times by which the operator selects a backup or a snapshot.
import { parseDuration } from './duration.ts'
import { ShoalError } from './errors.ts'

const datePattern = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d)?(\.\d+)?(Z|[+-]\d\d:\d\d)?)?$/

/**
 * Returns the last millisecond of what `text` names, since the Unix epoch: a day, a minute or a second, in
 * this machine's time zone unless it has another; `yesterday`; or an age.
 * @throws ShoalError `usage`.
 */
export function parsePastTime(text: string, nowMs: number): number {
  if (text === 'yesterday') return new Date(nowMs).setHours(0, 0, 0, 0) - 1
  if (/^\d+[a-z]/.test(text)) return Math.max(nowMs - parseDuration(text), 0)
  const [, day, minute = '23:59', second = ':59', fraction = '.999', zone = ''] =
    datePattern.exec(text) ?? []
  const ms = Date.parse(`${day}T${minute}${second}${fraction}${zone}`)
  // `Date` accepts the 30th of February.
  if (ms >= 0 && new Date(`${day}T00:00Z`).toISOString().startsWith(day!)) return ms
  throw new ShoalError('usage', `invalid time "${text}"`, {
    next: 'use a time such as "2030-01-31 14:00", a day, yesterday, or an age such as 6h',
  })
}

/** The latest time that a `Date` can have. */
export const latestTimeMs = 8.64e15

/**
 * Like `parsePastTime`, but also accepts `now`. That selects the newest snapshot even if this machine's
 * clock is behind the cluster's.
 */
export function parseSnapshotTime(text: string, nowMs: number): number {
  return text === 'now' ? latestTimeMs : parsePastTime(text, nowMs)
}
