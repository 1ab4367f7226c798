// Formats I/O figures with about three significant digits, for the command line and the console.
import { formatSize } from '../units.ts'

/** Formats a count or a rate: `7.5`, `812`, `41.2k`, `1.25M`. */
export function formatCount(count: number): string {
  if (count >= 999_500) return `${round(count / 1e6)}M`
  return count >= 999.5 ? `${round(count / 1e3)}k` : round(count)
}

/** Formats bytes per second: `612MiB/s`. */
export function formatThroughput(bytesPerSecond: number): string {
  return `${formatSize(Math.round(bytesPerSecond))}/s`
}

/** Formats microseconds as `850µs`, `1.25ms` or `2s`, and an unknown latency as a dash. */
export function formatLatency(us: number | null): string {
  if (us === null) return '-'
  if (us >= 999_500) return `${round(us / 1e6)}s`
  return us >= 999.5 ? `${round(us / 1e3)}ms` : `${round(us)}µs`
}

function round(value: number): string {
  return String(Number(value.toPrecision(3)))
}
