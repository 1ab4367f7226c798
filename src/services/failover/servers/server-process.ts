// Starts and kills a helper process of a service: the guard of a workload, or the watchdog of an NVMe export.
// The process outlives a crash of the control process, whose successor finds it through a pid file.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import {
  isAlive,
  type ProcessIdentity,
  readPidFile,
  signalProcess,
  writePidFile,
} from '../../../common/os/process-identity.ts'

/** The child opens its own log, because that disk may hang or be full. */
const withLog = `log=$1; shift
[ ! -e "$log" ] || mv -f "$log" "$log.1"
(umask 077; : >>"$log") || log=/dev/null
exec "$@" >>"$log" 2>&1`

/** Owns one process, with its group. */
export class ServerProcess {
  readonly #runDir: string
  readonly #logPath: string
  #process: ProcessIdentity | undefined
  #isKilled = false

  /** `runDir` must exist, and should be in memory. */
  constructor(runDir: string, logPath: string) {
    this.#runDir = runDir
    this.#logPath = logPath
    this.#process = readPidFile(join(runDir, 'server.pid'))
  }

  /** `exiting` follows `kill`. `crashed` means that the process has ended without that. */
  get state(): 'stopped' | 'running' | 'exiting' | 'crashed' {
    if (this.#process && isAlive(this.#process)) return this.#isKilled ? 'exiting' : 'running'
    return this.#process && !this.#isKilled ? 'crashed' : 'stopped'
  }

  /** Starts the process. The log of the previous one is kept with the suffix `.1`. */
  async start(command: [string, ...string[]]): Promise<void> {
    // The daemon's environment may hold secrets, and names the socket of its service manager.
    const env = { PATH: process.env.PATH }
    const child = spawn('sh', ['-c', withLog, 'sh', this.#logPath, ...command], {
      env,
      cwd: '/',
      detached: true,
      stdio: 'ignore',
    })
    child.unref()
    this.#isKilled = false
    if (child.pid !== undefined) {
      const identity = writePidFile(join(this.#runDir, 'server.pid'), child.pid)
      this.#process = identity ?? { pid: child.pid, startTicks: 0 }
    }
    await once(child, 'spawn')
  }

  /** Sends a signal to the process, but not to its children. */
  signal(name: NodeJS.Signals): void {
    if (this.#process) signalProcess(this.#process, name)
  }

  /** Kills the process and its children. */
  kill(): void {
    if (!this.#process || this.#isKilled) return
    this.#isKilled = true
    // The ID of a group is not reused while the group has members.
    const isOurs = isAlive(this.#process) || !existsSync(`/proc/${this.#process.pid}`)
    try {
      if (isOurs) process.kill(-this.#process.pid, 'SIGKILL')
    } catch {
      // All processes of the group have exited.
    }
  }
}
