// Keeps a connection to the data process for as long as control runs: attaches to one that serves
// already, starts one when there is none, and does both again when it ends.
import { type Clock, poll, sleep } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import { DataClient, type DataPort } from '../../data/client.ts'
import type { DataEvent, DataMethods, Hello, MethodName } from '../../data/protocol.ts'
import { Backoff, dataBackoff } from './backoff.ts'

/** Between two tries to reach a data process that is starting. */
const retryMs = 25
const exitPollMs = 20
/** A process that was killed still holds its disks for a moment. */
const killedMs = 400
/** Several times within the silence after which the data process takes control for dead. */
const signOfLifeMs = 5_000

export interface DataRunner {
  isAlive(): boolean
  start(configPath: string): void
  /** The last thing that it said, whichever life of it; undefined: nothing. */
  lastLogLine(): string | undefined
  signal(signal: NodeJS.Signals): boolean
}

export interface DataLinkInit {
  socketPath: string
  configPath: string
  process: DataRunner
  clock: Clock
  log: Log
  onEvent: (event: DataEvent) => void
  onConnect: (hello: Hello) => void
  onDisconnect: () => void
  /** Before a data process is started. */
  onStart: () => void
}

export class DataLink implements DataPort {
  readonly #init: DataLinkInit
  readonly #backoff = new Backoff(dataBackoff)
  readonly #stopping = new AbortController()
  #client: DataClient | undefined
  #hasStarted = false
  /** How long the last one answered; one that never did is held back, however long it took to end. */
  #servedMs = 0
  /** Of one that ended by itself, until the next one answers; not always why: who is killed says nothing. */
  #lastLogLine: string | undefined
  #running: Promise<void> | undefined

  constructor(init: DataLinkInit) {
    this.#init = init
  }

  get isConnected(): boolean {
    return this.#client !== undefined
  }

  request<M extends MethodName>(
    method: M,
    params: DataMethods[M]['params'],
  ): Promise<DataMethods[M]['result']> {
    if (this.#client) return this.#client.request(method, params)
    return Promise.reject(
      new ShoalError('unavailable', 'the data process does not answer', {
        why: this.#lastLogLine
          ? `it ended; the last line of its log: ${this.#lastLogLine}`
          : 'it is being started',
        next: 'try again in a moment; if that does not help, see log/data.log of the peer',
      }),
    )
  }

  start(): void {
    this.#running = this.#run()
  }

  /** Ends the data process in an orderly way, then by force when its time is over. */
  async stop(limitMs: number): Promise<void> {
    this.#stopping.abort()
    const { process, log } = this.#init
    const asked = this.#client?.request('shutdown', { deadline_ms: limitMs }).catch(() => undefined)
    if (!asked) process.signal('SIGTERM')
    const endsWithin = (ms: number) => poll(ms, exitPollMs, () => !process.isAlive() || undefined)
    if (!(await endsWithin(limitMs))) {
      log.warn('the data process did not end in time and is killed')
      process.signal('SIGKILL')
      await endsWithin(killedMs)
    }
    this.#client?.close()
    await this.#running
  }

  async #run(): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      const wasAttached = await this.#attach()
      if (!wasAttached) await this.#startOrWait()
    }
  }

  /** Until the connection ends; false when there was none. */
  async #attach(): Promise<boolean> {
    const ended = await this.#connect()
    if (!ended) return false
    const sinceMs = this.#init.clock.monotonicMs()
    await ended.promise
    this.#servedMs = this.#init.clock.monotonicMs() - sinceMs
    this.#client = undefined
    this.#init.onDisconnect()
    if (!this.#stopping.signal.aborted)
      this.#init.log.warn('lost the connection to the data process')
    return true
  }

  /** Gives the end of the connection, wrapped: whoever awaits this must not wait for that, too. */
  async #connect(): Promise<PromiseWithResolvers<void> | undefined> {
    const ended = Promise.withResolvers<void>()
    const { socketPath, clock, onEvent, log } = this.#init
    try {
      const onClose = () => ended.resolve()
      const { client, hello } = await DataClient.connect({ socketPath, clock, onEvent, onClose })
      this.#client = client
      this.#lastLogLine = undefined
      log.info({ pid: hello.pid, version: hello.version }, 'attached to the data process')
      this.#init.onConnect(hello)
      this.#giveSignOfLife(client)
      return ended
    } catch (thrown) {
      if (thrown instanceof ShoalError && thrown.code !== 'unavailable')
        log.error({ err: thrown }, 'the data process refused us')
      return undefined
    }
  }

  /** A leader that hears nothing from its control process hands over: nobody would plan there. */
  #giveSignOfLife(client: DataClient): void {
    this.#init.clock.after(signOfLifeMs, () => {
      if (this.#client !== client) return
      client.hello().catch(() => undefined)
      this.#giveSignOfLife(client)
    })
  }

  async #startOrWait(): Promise<void> {
    const { process, log, configPath } = this.#init
    if (process.isAlive()) return sleep(retryMs, this.#stopping.signal)
    if (this.#hasStarted) {
      this.#lastLogLine = process.lastLogLine()
      log.warn({ last_words: this.#lastLogLine }, 'the data process ended')
    }
    await sleep(this.#backoff.ended(this.#servedMs), this.#stopping.signal)
    if (this.#stopping.signal.aborted) return
    this.#hasStarted = true
    this.#servedMs = 0
    try {
      this.#init.onStart()
      process.start(configPath)
      log.info('started the data process')
    } catch (thrown) {
      log.error({ err: thrown }, 'the data process could not be started')
      await sleep(dataBackoff.maxMs, this.#stopping.signal)
    }
  }
}
