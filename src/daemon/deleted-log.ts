// Brings a log back that was deleted while its process runs. That process keeps writing to the deleted file,
// which can be read through /proc but never gets a name again. Its lines are therefore copied to a new file.
import { appendFile, type FileHandle, mkdir, open, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { exists } from '../common/os/exists.ts'

const partBytes = 2 ** 20

/** Follows the deleted standard error of one process, and of its successors. */
export class DeletedLog {
  readonly #path: string
  readonly #pid: () => number | null
  readonly #bytesMax: number
  #source: { pid: number; file: FileHandle; position: number } | undefined

  /** `pid` returns the present writer of `path`. The deleted file is emptied once it has `bytesMax`. */
  constructor(path: string, pid: () => number | null, bytesMax: number) {
    this.#path = path
    this.#pid = pid
    this.#bytesMax = bytesMax
  }

  /**
   * Copies the new lines, if the log was deleted. Calls must not overlap.
   * @throws The errors of the file system.
   */
  async follow(): Promise<void> {
    const pid = this.#pid()
    this.#source ??= await this.#openIfDeleted(pid)
    const source = this.#source
    if (!source) return
    await mkdir(dirname(this.#path), { recursive: true, mode: 0o700 })
    const buffer = Buffer.allocUnsafe(partBytes)
    for (let count = partBytes; count === partBytes; source.position += count) {
      count = (await source.file.read({ buffer, position: source.position })).bytesRead
      await appendFile(this.#path, buffer.subarray(0, count), { mode: 0o600 })
    }
    if (source.pid !== pid) {
      // The open file has kept the last lines of a process that has crashed.
      this.#source = undefined
      await source.file.close()
    } else if (source.position >= this.#bytesMax) {
      await source.file.truncate()
      source.position = 0
    }
  }

  async #openIfDeleted(pid: number | null) {
    const link = `/proc/${pid}/fd/2`
    const found = await stat(link).catch(() => null)
    if (pid === null || !found?.isFile() || found.nlink > 0) return undefined
    // If the log is back already, an earlier daemon has copied these lines.
    const position = (await exists(this.#path)) ? found.size : 0
    return { pid, file: await open(link, 'r+'), position }
  }
}
