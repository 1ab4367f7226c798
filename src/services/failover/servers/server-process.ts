// Starts, reconfigures and kills the process that serves a share. The process outlives a crash of the
// control process, whose successor finds it through a pid file.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, existsSync, openSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { makeDir } from '../../../common/os/make-dir.ts'
import {
  isAlive,
  type ProcessIdentity,
  readPidFile,
  signalProcess,
  writePidFile,
} from '../../../common/os/process-identity.ts'
import type { Launch } from './file-server.ts'

const grantsFile = 'grants'

/** Owns one server process, with its group and its files. */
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
  async start(launch: Launch): Promise<void> {
    for (const dir of launch.dirs) makeDir(join(this.#runDir, dir))
    this.#writeFiles(launch)
    if (existsSync(this.#logPath)) renameSync(this.#logPath, `${this.#logPath}.1`)
    const log = openSync(this.#logPath, 'a', 0o600)
    const [program, ...args] = launch.command
    // The daemon's environment may hold secrets, and names the socket of its service manager.
    const env = { PATH: process.env.PATH, ...launch.env }
    const child = spawn(program, args, {
      env,
      cwd: '/',
      detached: true,
      stdio: ['ignore', log, log],
    })
    closeSync(log)
    child.unref()
    this.#isKilled = false
    if (child.pid !== undefined) {
      const identity = writePidFile(join(this.#runDir, 'server.pid'), child.pid)
      this.#process = identity ?? { pid: child.pid, startTicks: 0 }
    }
    await once(child, 'spawn')
  }

  /** Applies a new configuration to a server that listens. It is killed if clients lose access. */
  reconfigure(launch: Launch): void {
    const granted = this.#read(grantsFile).split('\n')
    if (granted.some(one => one !== '' && !launch.grants.includes(one))) this.kill()
    else if (this.#writeFiles(launch)) this.signal('SIGHUP')
  }

  /** Sends a signal to the process, but not to its children. */
  signal(name: NodeJS.Signals): void {
    if (this.#process) signalProcess(this.#process, name)
  }

  /** Kills the process and its children. A clean stop could make it forget its clients. */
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

  /** Returns the last line of the log and its path, for an error message. */
  lastWords(): string {
    const line = readFileSync(this.#logPath, 'utf8').trimEnd().split('\n').at(-1)!
    return `${line.trim().slice(-120)} (${this.#logPath})`
  }

  /** Returns the first match of `pattern` in the log and the log's path, or null. */
  firstWords(pattern: RegExp | null): string | null {
    const found = pattern?.exec(readFileSync(this.#logPath, 'utf8'))
    return found ? `${found[0].slice(0, 120)} (${this.#logPath})` : null
  }

  /** Returns whether any file has changed. */
  #writeFiles({ files, grants }: Launch): boolean {
    const all = { ...files, [grantsFile]: { text: grants.join('\n'), mode: 0o600 } }
    const changed = Object.entries(all).filter(
      ([name, { text }]) => !existsSync(join(this.#runDir, name)) || this.#read(name) !== text,
    )
    for (const [name, { text, mode }] of changed) {
      const path = join(this.#runDir, name)
      writeFileSync(`${path}.new`, text, { mode })
      renameSync(`${path}.new`, path)
    }
    return changed.length > 0
  }

  #read(name: string): string {
    return readFileSync(join(this.#runDir, name), 'utf8')
  }
}
