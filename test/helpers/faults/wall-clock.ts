// Lets a test change the wall clock of a running peer, for both its control process and its data
// process. It uses libfaketime, which reads the offset from a file.
import { renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const bin = join(import.meta.dirname, '../../../bin')

/** A wall clock for the peers that are started with its `prefix`. */
export class WallClock {
  /** The wrapper command with which to start the peer. */
  readonly prefix: string[]
  readonly #file: string

  constructor(file: string) {
    this.#file = file
    this.set(0)
    const preload = pathToFileURL(join(import.meta.dirname, 'faketime-preload.ts'))
    preload.searchParams.set('file', file)
    // This replaces bin/shoal, which does not accept Node options.
    const start = `shift; exec ${bin}/with-node '--import=${preload}' ${bin}/run.cjs "$@"`
    this.prefix = ['sh', '-c', start, 'sh']
  }

  /** Sets the offset from real time, in days. The processes see it within a second. */
  set(days: number): void {
    // Replace the file atomically.
    writeFileSync(`${this.#file}.new`, `${days < 0 ? '-' : '+'}${Math.abs(days)}d\n`)
    renameSync(`${this.#file}.new`, this.#file)
  }
}
