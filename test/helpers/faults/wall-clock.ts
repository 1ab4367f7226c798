// The wall clock of a peer, of its control and of its data process, which a test sets while they run.
import { renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const bin = join(import.meta.dirname, '../../../bin')

export class WallClock {
  /** Before the command of the peer. */
  readonly prefix: string[]
  readonly #file: string

  constructor(file: string) {
    this.#file = file
    this.set(0)
    const preload = pathToFileURL(join(import.meta.dirname, 'faketime-preload.ts'))
    preload.searchParams.set('file', file)
    // In place of bin/shoal, which takes no options for Node.
    const start = `shift; exec ${bin}/with-node '--import=${preload}' ${bin}/run.js "$@"`
    this.prefix = ['sh', '-c', start, 'sh']
  }

  /** Off by so many days from now on; the processes see it within a second. */
  set(days: number): void {
    // Never seen half written.
    writeFileSync(`${this.#file}.new`, `${days < 0 ? '-' : '+'}${Math.abs(days)}d\n`)
    renameSync(`${this.#file}.new`, this.#file)
  }
}
