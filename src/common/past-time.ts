// Parses the times by which the operator selects a backup, a snapshot or a minute of the recorded I/O.
import { parseDuration } from './duration.ts'
import { ShoalError } from './errors.ts'

const datePattern = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d)?(\.\d+)?(Z|[+-]\d\d:\d\d)?)?$/

/**
 * Returns the last millisecond of what `text` names, since the Unix epoch: a day, a minute or a second, in
 * this machine's time zone unless it has another; `yesterday`; or an age. The day before a time may be `yesterday` or
 * `today`, and is today if it is omitted.
 * @throws ShoalError `usage`.
 */
export function parsePastTime(text: string, nowMs: number): number {
  if (text === 'yesterday') return new Date(nowMs).setHours(0, 0, 0, 0) - 1
  if (/^\d+[a-z]/.test(text)) return Math.max(nowMs - parseDuration(text), 0)
  const [, day, minute = '23:59', second = ':59', fraction = '.999', zone = ''] =
    datePattern.exec(withDate(text, nowMs)) ?? []
  const ms = Date.parse(`${day}T${minute}${second}${fraction}${zone}`)
  // `Date` accepts the 30th of February.
  if (ms >= 0 && new Date(`${day}T00:00Z`).toISOString().startsWith(day!)) return ms
  throw new ShoalError('usage', `invalid time "${text}"`, {
    next: 'use a time such as "2030-01-31 14:00" or "yesterday 14:00", a day, yesterday, or an age such as 6h',
  })
}

/** Gives a time of day, which may follow `today` or `yesterday`, its date in this machine's time zone. */
function withDate(text: string, nowMs: number): string {
  const [, word, time] = /^(?:(today|yesterday) +)?(\d\d?:\d\d(?::\d\d)?)$/.exec(text) ?? []
  if (time === undefined) return text
  const now = new Date(nowMs)
  const day = now.getDate() - (word === 'yesterday' ? 1 : 0)
  const date = new Date(Date.UTC(now.getFullYear(), now.getMonth(), day)).toISOString().slice(0, 10)
  return `${date} ${time.replace(/^\d:/, '0$&')}`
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
