// Builds reaper.c on first use, and parses its report. process.ts starts every program through it.
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, renameSync } from 'node:fs'
import { dirname, join } from 'node:path'

const source = join(import.meta.dirname, 'reaper.c')

/** What the reaper has reported so far. */
export interface Report {
  /** The ID of the command's process, and of its process group. */
  pid?: number
  /** `code` is null if a signal has ended the command. */
  end?: { code: number | null; cpuMs: number }
}

/**
 * Returns the path of the reaper.
 * @throws If `cc` is missing or fails.
 */
export function buildReaper(): string {
  const version = createHash('sha256').update(readFileSync(source)).digest('hex').slice(0, 16)
  const path = join(import.meta.dirname, '../../.cache', `reaper-${version}`)
  if (existsSync(path)) return path
  mkdirSync(dirname(path), { recursive: true })
  // Another run may be building it at the same time.
  const temporary = `${path}.${process.pid}`
  execFileSync('cc', ['-o', temporary, source])
  renameSync(temporary, path)
  return path
}

/** Parses the complete lines of `text`, which the reaper has written to its descriptor 3. */
export function parseReport(text: string): Report {
  const report: Report = {}
  const started = /^started (\d+)\n/m.exec(text)
  if (started) report.pid = Number(started[1])
  const ended = /^ended (\d+) (\d+)\n/m.exec(text)
  if (ended) {
    // A wait status has the signal in its lowest 7 bits, and the exit code in its second byte.
    const status = Number(ended[1])
    const isSignalled = (status & 0x7f) !== 0
    report.end = { code: isSignalled ? null : status >> 8, cpuMs: Number(ended[2]) }
  }
  return report
}
