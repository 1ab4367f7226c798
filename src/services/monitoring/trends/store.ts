// Runs the database of the trends in a worker thread, so that neither a long query nor a system disk that
// hangs stops the control process. The thread starts with the first call.
import { extname } from 'node:path'
import { Worker } from 'node:worker_threads'
import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { TrendDatabase, TrendFiles } from './database.ts'
import type { DatabaseCall, DatabaseReply } from './database-main.ts'

/** Calls a method of one cluster's `TrendDatabase`. Rejects with ShoalError `io` or `timeout`. */
export type CallDatabase = <M extends keyof TrendDatabase>(
  method: M,
  ...args: Parameters<TrendDatabase[M]>
) => Promise<ReturnType<TrendDatabase[M]>>

interface Pending {
  settle: (reply: DatabaseReply) => void
  isOverdue: boolean
}

const replyMsMax = 20_000
/** The time in which the database must close, so that the daemon stops within its own limit. */
const closeMsMax = 2_000

/** The owner of the thread. */
export class TrendStore {
  readonly #files: TrendFiles
  readonly #clock: Clock
  readonly #pending: Pending[] = []
  #thread: Worker | undefined
  #isClosed = false

  constructor(files: TrendFiles, clock: Clock) {
    this.#files = files
    this.#clock = clock
  }

  /**
   * Returns the database of the cluster `clusterId`. Its first call deletes that of any other
   * cluster.
   */
  of(clusterId: string): CallDatabase {
    return (method, ...args) =>
      this.#call({ clusterId, method, args }, replyMsMax) as Promise<never>
  }

  /** Finishes the calls that have been made, closes the database and refuses further calls. */
  async close(): Promise<void> {
    const call: DatabaseCall = { clusterId: '', method: 'close', args: [] }
    const closing = this.#thread && this.#call(call, closeMsMax)
    this.#isClosed = true
    await closing?.catch(() => undefined)
    void this.#thread?.terminate()
  }

  #call(call: DatabaseCall, limitMs: number): Promise<unknown> {
    return new Promise((resolve, reject) => {
      if (this.#isClosed) throw new ShoalError('unavailable', 'the daemon is stopping')
      // Calls must not pile up behind one that hangs.
      if (this.#pending[0]?.isOverdue) throw this.#timeoutError()
      this.#thread ??= this.#start()
      this.#thread.postMessage(call)
      this.#thread.ref()
      const cancel = this.#clock.after(limitMs, () => {
        pending.isOverdue = true
        reject(this.#timeoutError())
      })
      const settle = (reply: DatabaseReply) => {
        cancel()
        if ('result' in reply) resolve(reply.result)
        else reject(this.#ioError(reply.error))
      }
      const pending = { settle, isOverdue: false }
      this.#pending.push(pending)
    })
  }

  #start(): Worker {
    // In the daemon's bundle, `import.meta.url` is not this module, and the entry point is a file beside it.
    const file = new URL(`database-main${extname(import.meta.url)}`, import.meta.url)
    const resourceLimits = { maxYoungGenerationSizeMb: 4 }
    const thread = new Worker(file, { workerData: this.#files, resourceLimits, execArgv: [] })
    let error = 'its thread has ended'
    thread.on('message', (reply: DatabaseReply) => {
      this.#pending.shift()?.settle(reply)
      if (this.#pending.length === 0) thread.unref()
    })
    thread.on('error', (thrown: Error) => {
      error = thrown.message
    })
    thread.on('exit', () => {
      this.#thread = undefined
      for (const { settle } of this.#pending.splice(0)) settle({ error })
    })
    return thread
  }

  #ioError(why: string): ShoalError {
    return new ShoalError('io', `cannot use ${this.#files.path}: ${why}`, { next: diskAdvice })
  }

  #timeoutError(): ShoalError {
    return new ShoalError('timeout', `${this.#files.path} does not respond`, { next: diskAdvice })
  }
}

const diskAdvice = 'check the system disk of this peer with shoal status, or ask another peer'
