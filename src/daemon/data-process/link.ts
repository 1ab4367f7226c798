// Supervises the data process for as long as the control process runs. `DataLink` connects to a
// running data process, starts one if there is none, and repeats this whenever it exits or hangs. All
// requests of the services go through its connection. If the two processes have different protocol
// versions, it has the one replaced that is not of the installed version.

import { Backoff } from '../../common/backoff.ts'
import { type Clock, poll, sleep } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import { DataClient, type DataPort } from '../../data/client.ts'
import {
  type DataEvent,
  type DataMethods,
  type Hello,
  type MethodName,
  timeoutMs,
} from '../../data/protocol.ts'

/** Delay between attempts to connect to a data process that is starting. */
const retryMs = 25
const exitPollMs = 20
/** Time to wait after SIGKILL, because a killed process keeps its disks open briefly. */
const killedMs = 400
/** The time in which a data process of another version must shut down. */
const replaceMs = 5_000
/**
 * The interval between heartbeats. Several fit into the timeout after which the data process
 * regards the control process as dead.
 */
const heartbeatMs = 5_000
/** A data process that has answered nothing for this long is killed, so that it is restarted. */
const hungMsMax = 60_000
/**
 * The delay before the data process is restarted. I/O stalls until the restart, so only a process
 * in a crash loop is delayed.
 */
const restartBackoff = new Backoff(100, 10_000)
/** How long the data process must have run for the restart backoff to be reset. */
const healthyRunMs = 2_000
/** How long the first start may delay requests. The CLI waits 35 s for a reply. */
const firstStartMsMax = 30_000

/** Starts and signals the data process. `DataProcess` implements it; tests use a fake. */
export interface DataRunner {
  /** Null while no data process runs. */
  readonly pid: number | null
  isAlive(): boolean
  start(configPath: string): void
  /** Returns the last line of the data log, which may come from an earlier run, if there is one. */
  lastLogLine(): Promise<string | undefined> | string | undefined
  signal(signal: NodeJS.Signals): boolean
}

/** Paths, dependencies and callbacks of `DataLink`. */
export interface DataLinkInit {
  socketPath: string
  configPath: string
  process: DataRunner
  clock: Clock
  log: Log
  onEvent: (event: DataEvent) => void
  onConnect: (hello: Hello) => void
  onDisconnect: () => void
  /** Called at each heartbeat, with whether the data process has left the last two unanswered. */
  onHeartbeat?: (isHung: boolean) => void
  /** Returns whether a data process that hangs may be killed. Without it, none is. */
  mayKill?: () => boolean
  /** Called before each start of a data process. */
  onStart: () => Promise<void> | void
  /** Called if another version has been installed, so that the control process must be restarted. */
  onOutdated: () => void
}

/**
 * The control process's connection to the data process. Requests fail as `unavailable` while there
 * is none.
 */
export class DataLink implements DataPort {
  readonly #init: DataLinkInit
  readonly #stopping = new AbortController()
  readonly #firstStart = Promise.withResolvers<void>()
  #client: DataClient | undefined
  #hasStarted = false
  /** The number of starts since the last healthy run. */
  #starts = 0
  /**
   * How long the last process was connected. One that never connected counts as a failed start,
   * however long it ran.
   */
  #servedMs = 0
  /** Why the last process has exited or failed to start, until the next one connects. */
  #failure: string | undefined
  /** For how long the running process has left the attempts to connect unanswered. */
  #unansweredMs = 0
  #running: Promise<void> | undefined

  constructor(init: DataLinkInit) {
    this.#init = init
  }

  get isConnected(): boolean {
    return this.#client !== undefined
  }

  /**
   * Resolves when the first connection has been made, the first data process has failed, or the start
   * takes too long. From then on, a request that fails reports a real fault.
   */
  get firstStart(): Promise<void> {
    return this.#firstStart.promise
  }

  request<M extends MethodName>(
    method: M,
    params: DataMethods[M]['params'],
  ): Promise<DataMethods[M]['result']> {
    if (this.#client) return this.#client.request(method, params)
    return Promise.reject(
      new ShoalError('unavailable', 'the data process is not responding', {
        why: this.#failure ?? 'it is starting',
        next: 'retry in a moment; if the error persists, check log/data.log in the peer directory',
      }),
    )
  }

  start(): void {
    void this.firstStart.then(this.#init.clock.after(firstStartMsMax, this.#firstStart.resolve))
    this.#running = this.#run()
  }

  /**
   * Asks the data process to shut down, and kills it if it has not exited within `limitMs`. With
   * `withCluster`, its stores serve until no peer has a head.
   */
  async stop(limitMs: number, withCluster = false): Promise<void> {
    this.#stopping.abort()
    this.#firstStart.resolve()
    const shutdown = this.#client
      ?.request('shutdown', { deadline_ms: limitMs, ...(withCluster && { with_cluster: true }) })
      .catch(() => undefined)
    if (!shutdown) this.#init.process.signal('SIGTERM')
    await this.#awaitExit(limitMs)
    this.#client?.close()
    await this.#running
  }

  async #awaitExit(limitMs: number): Promise<void> {
    const { process, log } = this.#init
    const exitsWithin = (ms: number) => poll(ms, exitPollMs, () => !process.isAlive() || undefined)
    if (!(await exitsWithin(limitMs))) {
      log.warn('the data process did not exit in time; killing it')
      process.signal('SIGKILL')
      await exitsWithin(killedMs)
    }
  }

  async #run(): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      const wasAttached = await this.#attach()
      if (!wasAttached) await this.#startOrWait()
    }
  }

  /** Connects and waits until the connection closes. Returns false if connecting failed. */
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

  /**
   * Connects to the data process. Returns a promise of the connection's end, wrapped so that
   * `await` does not flatten it, or undefined if connecting failed.
   */
  async #connect(): Promise<PromiseWithResolvers<void> | undefined> {
    const ended = Promise.withResolvers<void>()
    const { socketPath, clock, onEvent, log } = this.#init
    try {
      const onClose = () => ended.resolve()
      const { client, hello } = await DataClient.connect({ socketPath, clock, onEvent, onClose })
      this.#client = client
      this.#failure = undefined
      this.#unansweredMs = 0
      log.info({ pid: hello.pid, version: hello.version }, 'attached to the data process')
      this.#init.onConnect(hello)
      this.#firstStart.resolve()
      this.#scheduleHeartbeat(client)
      return ended
    } catch (thrown) {
      if (!(thrown instanceof ShoalError) || thrown.code === 'unavailable') return undefined
      if (thrown.code === 'unsupported') await this.#resolveMismatch(thrown.message)
      else if (thrown.code === 'timeout') {
        this.#unansweredMs += timeoutMs('hello')
        this.#killIfHung(this.#unansweredMs)
      } else log.error({ err: thrown }, 'the data process rejected the connection')
      return undefined
    }
  }

  /**
   * Handles a data process of another version, by restarting whichever of the two processes was
   * started first. The later one is of the installed version, in an upgrade or a downgrade.
   */
  async #resolveMismatch(why: string): Promise<void> {
    const { socketPath, clock, log, onOutdated } = this.#init
    if (this.#hasStarted) {
      log.warn({ why }, 'another version has been installed; exiting in order to be restarted')
      this.#stopping.abort()
      return onOutdated()
    }
    log.warn({ why }, 'the running data process is of another version; replacing it')
    const ignore = () => undefined
    const init = { socketPath, clock, onEvent: ignore, onClose: ignore }
    void DataClient.shutDown(init, replaceMs).catch(ignore)
    await this.#awaitExit(replaceMs)
  }

  /**
   * Sends heartbeats to the data process for as long as `client` is its connection. A leader
   * without heartbeats from its control process steps down, as it could not reconcile.
   */
  #scheduleHeartbeat(client: DataClient, unanswered = { count: 0 }): void {
    const { clock, onHeartbeat } = this.#init
    clock.after(heartbeatMs, () => {
      if (this.#client !== client) return
      // Heartbeats are counted, and not the time, because this process may have been paused too.
      this.#killIfHung(unanswered.count * heartbeatMs)
      onHeartbeat?.(unanswered.count++ >= 2)
      const onAnswer = () => {
        unanswered.count = 0
        onHeartbeat?.(false)
      }
      client.hello().then(onAnswer, () => undefined)
      this.#scheduleHeartbeat(client, unanswered)
    })
  }

  #killIfHung(silentMs: number): void {
    const { process, log, mayKill } = this.#init
    if (silentMs < hungMsMax || !mayKill?.()) return
    log.error({ silent_ms: silentMs }, 'the data process does not answer; killing it')
    this.#unansweredMs = 0
    process.signal('SIGKILL')
    // A thread that waits for a drive would keep the socket open.
    this.#client?.close()
  }

  async #startOrWait(): Promise<void> {
    const { process, log, configPath } = this.#init
    if (process.isAlive()) return sleep(retryMs, this.#stopping.signal)
    if (this.#hasStarted) {
      // This is not always the cause, because a killed process logs nothing.
      const line = await process.lastLogLine()
      if (line) this.#failure = `it exited; the last line of its log is: ${line}`
      log.warn({ last_log_line: line }, 'the data process exited')
      this.#firstStart.resolve()
    }
    if (this.#servedMs >= healthyRunMs) this.#starts = 0
    await sleep(restartBackoff.delayMs(this.#starts++), this.#stopping.signal)
    if (this.#stopping.signal.aborted) return
    this.#hasStarted = true
    this.#servedMs = 0
    try {
      await this.#init.onStart()
      if (this.#stopping.signal.aborted) return
      process.start(configPath)
      log.info('started the data process')
    } catch (thrown) {
      log.error({ err: thrown }, 'failed to start the data process')
      this.#failure = `it cannot be started: ${(thrown as Error).message}`
      this.#firstStart.resolve()
      await sleep(restartBackoff.maxMs, this.#stopping.signal)
    }
  }
}
