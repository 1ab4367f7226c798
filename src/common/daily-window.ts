// A range of local hours that recurs every day, such as the one in which background scrubs may run.
import { ShoalError } from './errors.ts'

const dayMinutes = 1_440

/** The window from the minute `start` of the day to `end`, which may be on the next day. */
export interface DailyWindow {
  start: number
  end: number
  /** An IANA time zone. */
  zone: string
}

/** Parses text such as `22:00-06:00 Europe/Berlin`. The zone is UTC unless it is given. @throws ShoalError `usage`. */
export function parseDailyWindow(text: string): DailyWindow {
  const [, from, to, zone = 'UTC'] = /^(\S+?)-(\S+)(?: +(\S+))?$/.exec(text.trim()) ?? []
  const [start, end] = [from, to].map(time => {
    const [, hours, minutes = 0] = /^([01]?\d|2[0-3])(?::([0-5]\d))?$/.exec(time ?? '') ?? []
    return 60 * Number(hours) + Number(minutes)
  }) as [number, number]
  if (Number.isNaN(start + end) || start === end) {
    throw new ShoalError('usage', `invalid window "${text}"`, {
      next: 'use two different times of day and a time zone, as in "22:00-06:00 Europe/Berlin"',
    })
  }
  try {
    minuteOfDay(0, zone)
  } catch {
    throw new ShoalError('usage', `unknown time zone ${zone}`, {
      next: 'list them: timedatectl list-timezones',
    })
  }
  return { start, end, zone }
}

/** Formats a window so that `parseDailyWindow` returns it. */
export function formatDailyWindow({ start, end, zone }: DailyWindow): string {
  const time = (minute: number) => new Date(60_000 * minute).toISOString().slice(11, 16)
  return `${time(start)}-${time(end)} ${zone}`
}

/** Returns the minutes of a day that lie outside the window. */
export function closedMinutes({ start, end }: DailyWindow): number {
  return (start - end + dayMinutes) % dayMinutes
}

/**
 * Returns the whole minutes from the Unix time `nowMs` until the window opens, or 0 while it is open. A
 * change of daylight saving time counts once it has happened.
 */
export function minutesUntilOpen(window: DailyWindow, nowMs: number): number {
  const ahead = (window.start - minuteOfDay(nowMs, window.zone) + dayMinutes) % dayMinutes
  return ahead <= closedMinutes(window) ? ahead : 0
}

function minuteOfDay(ms: number, timeZone: string): number {
  const time = new Date(ms).toLocaleTimeString('en-GB', { timeZone, hourCycle: 'h23' })
  const [hours, minutes] = time.split(':').map(Number)
  return 60 * hours! + minutes!
}
