// Gives the daemon the raw content of an image that it must not parse itself (docs/internals/imports.md). A
// child process without privileges does that, and this module owns that process.

import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { lstat, rename } from 'node:fs/promises'
import { extname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { fromProblem, type Problem, ShoalError } from '../common/errors.ts'
import { readLines } from '../common/os/bounded-input.ts'
import type { Image } from './image.ts'
import { SourceGuard } from './source-guard.ts'

/** What the reader is to do. It travels on a pipe, because the URL may be a secret. */
export interface ReaderOrder {
  /** A URL, or the name of a file in `dir`. */
  source: string
  format?: string | undefined
  checksum?: string | undefined
  isForced: boolean
  /** The largest file that a download or an unpacking may produce. */
  bytesMax: number | null
  /** The variables that configure curl. */
  environment: Record<string, string>
  /** The ID of the user and of the group that it runs as. Null keeps those of the daemon. */
  user: number | null
  /** The directory for its files, which belongs to that user. */
  dir: string
  /** The name of the socket in `dir` at which it serves the disk. */
  socket: string
}

/** What the reader has found out about its image. */
type Findings = Pick<Image, 'format' | 'size' | 'table' | 'omissions'>

/** A line of the reader's output. */
export type ReaderReport = ReaderProgress | { image: Findings } | { error: Problem }

/** The progress of a download or an unpacking, in bytes. `total` is 0 if it is unknown. */
export interface ReaderProgress {
  label: string
  done: number
  total: number
}

/** The process that reads one image. Close it after the copy. */
export class ImageReader {
  readonly #order: ReaderOrder
  readonly #process: ChildProcess
  readonly #ended: Promise<unknown>

  constructor(order: Omit<ReaderOrder, 'socket'>) {
    this.#order = { ...order, socket: 'disk.sock' }
    // In the daemon's bundle, `import.meta.url` is not this module, and the program is a file beside it.
    const program = new URL(`reader-main${extname(import.meta.url)}`, import.meta.url)
    const command = ['--no-new-privs', process.execPath, fileURLToPath(program)]
    // The daemon's environment can hold the credentials of a bucket.
    const variables = Object.entries(process.env).filter(([name]) =>
      /^(PATH|CURL_CA_BUNDLE|(https?|all|no)_proxy)$/i.test(name),
    )
    this.#process = spawn('setpriv', command, {
      stdio: ['pipe', 'pipe', 'ignore'],
      env: Object.fromEntries(variables),
      detached: true,
    })
    this.#ended = once(this.#process, 'exit').catch(() => undefined)
    this.#process.stdin!.on('error', () => undefined).write(`${JSON.stringify(this.#order)}\n`)
  }

  /**
   * Waits until the image has passed its checks, and returns its raw disk as an image called `title`. The
   * socket moves to `socket`, which must be out of the reader's reach.
   * @throws ShoalError as `Staging.prepare` and `inspectImage` do.
   */
  async open(
    { title, socket }: { title: string; socket: string },
    onProgress: (progress: ReaderProgress) => void,
  ): Promise<Image & { sourceFormat: string }> {
    for await (const line of readLines(this.#process.stdout!, 'the reader of the image')) {
      const report: ReaderReport = JSON.parse(line)
      if ('error' in report) throw fromProblem(report.error)
      if (!('image' in report)) {
        onProgress(report)
        continue
      }
      // A link in its place could lead to the socket of another volume.
      await rename(join(this.#order.dir, this.#order.socket), socket)
      if (!(await lstat(socket)).isSocket()) break
      const name = `nbd+unix:///?socket=${encodeURIComponent(socket)}`
      const disk = { title, name, format: 'raw', rawPath: null, guard: new SourceGuard() }
      return { ...report.image, ...disk, sourceFormat: report.image.format }
    }
    throw new ShoalError('io', `the reader of ${title} has ended unexpectedly`)
  }

  /** Ends the reader and its programs. */
  async close(): Promise<void> {
    const { pid, exitCode, signalCode } = this.#process
    if (pid !== undefined && exitCode === null && signalCode === null) process.kill(-pid, 'SIGKILL')
    await this.#ended
  }
}
