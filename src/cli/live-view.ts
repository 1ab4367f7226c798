// Refreshes the output of `shoal top` and `shoal status --watch`. On a terminal it redraws the
// alternate screen and reads keys. Otherwise it appends one report, or one line of JSON, per interval.

import { Flags } from '@oclif/core'
import { sleep, systemClock } from '../common/clock.ts'
import { parseDuration } from '../common/duration.ts'
import { describe, ShoalError, toShoalError } from '../common/errors.ts'
import { exitCode } from '../common/exit-code.ts'
import { printable } from '../common/text/printable.ts'
import { schemaVersion } from './format/output.ts'
import { endWithOutput } from './output-errors.ts'

/** The flags of commands that refresh their output. */
export const liveFlags = {
  interval: Flags.string({
    description: 'time between two reports',
    default: '2s',
    helpValue: 'DURATION',
  }),
  count: Flags.integer({ description: 'exit after this many reports', min: 1, helpValue: 'N' }),
}

/** The measuring interval of a report that the operator is waiting for. */
export const glanceMs = 250
const intervalMsMin = 500
/** The longest interval that the API measures. */
const windowMsMax = 10_000

/** What a live view shows. */
export interface LiveSource<T extends object> {
  /** Produces a report, measuring I/O for `windowMs`. */
  fetch: (windowMs: number) => Promise<T>
  render: (report: T) => string
  /** Describes the keys that `onKey` handles. */
  keyHelp?: () => string
  /** Handles a key press on a terminal. The view is redrawn afterwards. */
  onKey?: (key: string) => void
}

/**
 * Shows reports until `count` is reached or the operator quits. After the first report, a failure is
 * shown and retried, so that the view outlasts a restart of the daemon.
 * @throws ShoalError `usage` for an invalid interval; the error of the first or the last report.
 */
export async function showLive<T extends object>(
  source: LiveSource<T>,
  flags: { interval: string; count?: number | undefined; json: boolean },
): Promise<void> {
  const intervalMs = parseInterval(flags.interval)
  const windowMs = Math.min(intervalMs, windowMsMax)
  // A limited number of reports is meant to be kept, so it does not go to the alternate screen.
  const isInteractive = process.stdout.isTTY && !flags.json && flags.count === undefined
  const first = await source.fetch(isInteractive ? glanceMs : windowMs)
  const output = isInteractive ? new Screen(source) : appendingOutput(source, flags.json)
  endWithOutput()
  output.show(first)
  for (let shown = 1; shown !== flags.count; shown++) {
    await sleep(intervalMs - windowMs)
    const dueMs = systemClock.monotonicMs() + windowMs
    try {
      output.show(await source.fetch(windowMs))
    } catch (thrown) {
      if (shown + 1 === flags.count) throw thrown
      output.fail(describe(toShoalError(thrown)))
    }
    await sleep(Math.max(0, dueMs - systemClock.monotonicMs()))
  }
}

function parseInterval(text: string): number {
  const ms = parseDuration(text)
  if (ms >= intervalMsMin && ms <= parseDuration('1h')) return ms
  throw new ShoalError('usage', `invalid interval ${text}`, {
    next: `choose a duration from ${intervalMsMin}ms to 1h`,
  })
}

interface Output<T> {
  show(report: T): void
  fail(message: string): void
}

function appendingOutput<T extends object>(source: LiveSource<T>, isJson: boolean): Output<T> {
  let separator = ''
  return {
    show: report => {
      const text = isJson
        ? JSON.stringify({ schema_version: schemaVersion, ...report })
        : `${separator}${source.render(report)}`
      separator = '\n'
      process.stdout.write(`${printable(text)}\n`)
    },
    fail: message => process.stderr.write(`${message}\n`),
  }
}

/** The terminal escape sequence that switches to the alternate screen and hides the cursor. */
const enterScreen = '\x1b[?1049h\x1b[?25l'
const leaveScreen = '\x1b[?25h\x1b[?1049l'
const home = '\x1b[H'
const eraseLine = '\x1b[K'
const eraseBelow = '\x1b[J'
const ctrlC = '\x03'

/**
 * A full-screen display that keeps refreshing. It has the terminal until the process exits, and
 * restores it then.
 */
class Screen<T extends object> implements Output<T> {
  readonly #source: LiveSource<T>
  #body: () => string = () => ''

  constructor(source: LiveSource<T>) {
    this.#source = source
    process.stdout.write(enterScreen)
    process.once('exit', () => process.stdout.write(leaveScreen))
    process.once('SIGTERM', () => process.exit(exitCode.interrupted))
    process.stdout.on('resize', () => this.#draw())
    if (!process.stdin.isTTY) return
    process.stdin.setRawMode(true).setEncoding('utf8')
    process.stdin.on('data', (keys: string) => {
      for (const key of keys) this.#press(key)
    })
  }

  show(report: T): void {
    this.#body = () => this.#source.render(report)
    this.#draw()
  }

  fail(message: string): void {
    this.#body = () => `${message}\n\nretrying`
    this.#draw()
  }

  #press(key: string): void {
    if (key === 'q') process.exit(exitCode.ok)
    if (key === ctrlC) process.exit(exitCode.interrupted)
    this.#source.onKey?.(key)
    this.#draw()
  }

  #draw(): void {
    const columns = process.stdout.columns || 80
    const rows = process.stdout.rows || 24
    // The last column stays free, because erasing the rest of a full line erases that column.
    const pieces = new RegExp(`.{1,${Math.max(1, columns - 1)}}`, 'g')
    const wrap = (text: string) => text.split('\n').flatMap(line => line.match(pieces) ?? [''])
    const time = new Date(systemClock.nowMs()).toTimeString().slice(0, 8)
    const footer = wrap([time, this.#source.keyHelp?.() ?? [], 'q quit'].flat().join('  '))
    const body = wrap(printable(this.#body()))
    const room = Math.max(1, rows - footer.length - 1)
    const cut = body.length > room ? `(${body.length - room} more lines)` : ''
    const lines = [...body.slice(0, room), cut, ...footer]
    process.stdout.write(`${home}${lines.join(`${eraseLine}\n`)}${eraseBelow}`)
  }
}
