// Adapts the figures and messages of the command line to a page.
import { formatCount, formatLatency, formatThroughput } from '../../common/text/figures.ts'
import { formatSize } from '../../common/units.ts'

/** Separates a number from its unit, which the command line does not. */
function spaced(text: string): string {
  return text.replace(/^([\d.]+)(?=[^\d.])/, '$1\u00a0')
}

/** The formats of figures. Each takes the unit of the API: bytes, or microseconds. */
export const show = {
  count: formatCount,
  size: (bytes: number) => spaced(formatSize(Math.round(bytes))),
  throughput: (bytesPerSecond: number) => spaced(formatThroughput(bytesPerSecond)),
  latency: (us: number) => spaced(formatLatency(us)),
  percent: (share: number) => `${Math.floor(100 * share)}\u00a0%`,
}

/** Returns a count with its noun: "1 disk", "2 disks". */
export function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}

/** Capitalizes a message, unless it starts with a command or with what may be a name. */
export function sentence(text: string): string {
  return text.replace(/^(?!shoal )[a-z](?=[a-z]*[ ,])/, letter => letter.toUpperCase())
}

/** A command starts a message or follows a colon. It ends at a semicolon or where prose resumes. */
const command = /((?<=^|: )shoal(?: (?!(?:gives|shows|lists|and|or|on|then)\b)[^\s;]+)+)/

/** Splits a message into parts, of which those at odd indexes are commands. */
export function splitCommands(text: string): string[] {
  return text.split(command)
}

/** Formats an ISO time in the browser's time zone. */
export function showTime(iso: string): string {
  return new Date(iso).toLocaleString('en', { dateStyle: 'medium', timeStyle: 'short' })
}
