// Spawns the data process and tracks it through its PID file, so that a restarted control process
// finds the one that is already running. `DataLink` decides when to start and stop it.

import { dataProgram } from '../../common/data-program.ts'
import type { LogLevel } from '../../common/log.ts'
import { readLastLine } from '../../common/os/last-line.ts'
import {
  isAlive,
  type ProcessIdentity,
  readPidFile,
  signalProcess,
  writePidFile,
} from '../../common/os/process-identity.ts'
import type { PeerPaths } from '../../common/paths.ts'
import { native } from '../../native.ts'

/**
 * The only environment variables that are passed on, so that secrets such as tokens are not. The last
 * one is for tests and benchmarks (docs/internals/lanes.md).
 */
const envInherited = ['PATH', 'HOME', 'LANG', 'TZ', 'RUST_BACKTRACE', 'SHOAL_FORCE_LANES']

/**
 * Additional environment of the data process. It keeps freed memory mapped for 10 s, because a
 * write workload soon needs it again.
 */
const envExtra = ['MIMALLOC_PURGE_DELAY=10000']

/** The time and level that start a line of the data process's log. */
const linePrefix = /^\d{4}-\S+Z +(?:(?:DEBUG|INFO|WARN|ERROR) )?/

/** A handle on the data process of one peer directory. It implements `DataRunner`. */
export class DataProcess {
  readonly #paths: PeerPaths
  readonly #logLevel: LogLevel
  readonly #isConfined: boolean
  #identity: ProcessIdentity | undefined

  /**
   * Finds the data process of a peer through its pid file, if one is running. The settings apply to
   * a process that `start` spawns, not to one that is already running.
   */
  constructor(paths: PeerPaths, logLevel: LogLevel = 'info', isConfined = true) {
    this.#isConfined = isConfined
    this.#paths = paths
    this.#logLevel = logLevel
    this.#identity = readPidFile(paths.dataPid)
  }

  get pid(): number | null {
    return this.isAlive() ? this.#identity!.pid : null
  }

  isAlive(): boolean {
    return this.#identity !== undefined && isAlive(this.#identity)
  }

  start(configPath: string): void {
    const argv = [dataProgram, configPath]
    const env = envInherited.flatMap(name => {
      const value = process.env[name]
      return value === undefined ? [] : [`${name}=${value}`]
    })
    env.push(`SHOAL_LOG_LEVEL=${this.#logLevel}`, `SHOAL_DATA_CONFINE=${this.#isConfined}`)
    const pid = native().spawnData(argv, [...env, ...envExtra], this.#paths.dataLog)
    this.#identity = writePidFile(this.#paths.dataPid, pid)
  }

  async lastLogLine(): Promise<string | undefined> {
    const last = await readLastLine(this.#paths.dataLog)
    return last.replace(linePrefix, '') || undefined
  }

  signal(signal: NodeJS.Signals): boolean {
    return this.#identity !== undefined && signalProcess(this.#identity, signal)
  }
}
