// The unit that runs NFS-Ganesha or Samba for one share (docs/internals/failover.md, rule S7). The share's guard
// starts and kills it. This module writes its files, and finds its process and its log.

import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { open, rename, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { exists } from '../../../common/os/exists.ts'
import { readLastLine } from '../../../common/os/last-line.ts'
import { makeDir } from '../../../common/os/make-dir.ts'
import {
  isAlive,
  type ProcessIdentity,
  signalProcess,
} from '../../../common/os/process-identity.ts'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import { hasSystemd } from '../requirements.ts'
import type { Launch } from './file-server.ts'

/**
 * A server is always killed, because a clean stop could make it forget its clients. main.pid has the
 * ID and the start time of its first process. The ID of a group is not reused while it has members.
 */
const processControl = `identify() { cut -d ' ' -f 1,22 "/proc/$1/stat" 2>/dev/null || true; }
is_ours() {
  read -r pid ticks <main.pid || return
  [ ! -e "/proc/$pid" ] || [ "$(identify "$pid")" = "$pid $ticks" ]
}
kill_server() { is_ours && kill -s KILL -- "-$pid" "$pid" 2>/dev/null; }
has_exited() { ! { is_ours && grep -qs '^State:.[^Z]' "/proc/$pid/status"; }; }
`

/** The unit is transient, so a standby has none. At a shutdown, the daemon ends it. */
const unitControl = `${processControl}show() { systemctl show --value -p "$1" -- "$targets"; }
start() {
  systemd-run --quiet --collect --unit "$targets" --description 'File server of a Shoal share' \\
    -p DefaultDependencies=no -p KillSignal=SIGKILL -p SuccessExitStatus=SIGKILL \\
    -p LimitNOFILE=1048576 /bin/sh "$PWD/server" && identify "$(show MainPID)" >main.pid
}
terminate() { kill_server; systemctl stop --no-block -- "$targets" 2>/dev/null; }
is_gone() { has_exited && show ActiveState | grep -qxE 'inactive|failed'; }
`

/** Without systemd, the server is a process group. */
const groupControl = `${processControl}start() { setsid sh server & identify $! >main.pid; }
terminate() { kill_server; }
is_gone() { has_exited; }
`

/** The most bytes of the log that are searched at a time. */
const searchBytesMax = 2 ** 20

/** Owns the files and the log of one share's server. */
export class FileServerUnit {
  /** The shell functions for its guard. */
  readonly control = hasSystemd() ? unitControl : groupControl
  readonly #runDir: string
  readonly #logPath: string
  #searchedBytes = 0

  /** `runDir` is the directory of the guard. */
  constructor(runDir: string, logPath: string) {
    this.#runDir = runDir
    this.#logPath = logPath
  }

  /** Whether the server that the guard has last started is still running. */
  get isRunning(): boolean {
    return isAlive(this.#process())
  }

  /** Writes the files for the next start. The log of the previous server is kept with the suffix `.1`. */
  async install(launch: Launch): Promise<void> {
    for (const dir of launch.dirs) await makeDir(join(this.#runDir, dir))
    this.#writeFiles(launch)
    if (await exists(this.#logPath)) await rename(this.#logPath, `${this.#logPath}.1`)
    await writeFile(this.#logPath, '', { mode: 0o600 })
    this.#searchedBytes = 0
    const env = Object.entries({ PATH: process.env.PATH, ...launch.env }).map(one => one.join('='))
    const command = ['env', '-i', ...env, ...launch.command].map(shellQuote).join(' ')
    const script = `cd /\nexec ${command} >>${shellQuote(this.#logPath)} 2>&1\n`
    writeFileSync(join(this.#runDir, 'server'), script, { mode: 0o600 })
    writeFileSync(join(this.#runDir, 'main.pid'), '')
  }

  /** Returns whether connected clients would keep an access that `launch` no longer grants. */
  needsRestart(launch: Launch): boolean {
    const granted = this.#read('grants').split('\n')
    return granted.some(one => one !== '' && !launch.grants.includes(one))
  }

  /** Applies a new configuration to a server that listens. */
  reload(launch: Launch): void {
    if (this.#writeFiles(launch)) signalProcess(this.#process(), 'SIGHUP')
  }

  /** Returns the last line of the log and its path, for an error message. */
  async lastWords(): Promise<string> {
    const line = await readLastLine(this.#logPath)
    return `${line.trim().slice(-120)} (${this.#logPath})`
  }

  /**
   * Returns the first match of `pattern` and the log's path, or null. It searches only the lines that the
   * server has logged since the last call.
   */
  async newWords(pattern: RegExp): Promise<string | null> {
    const size = (await stat(this.#logPath).catch(() => null))?.size ?? 0
    // A log that has shrunk was truncated by its rotation.
    if (size < this.#searchedBytes) this.#searchedBytes = 0
    if (size === this.#searchedBytes) return null
    const bytes = Buffer.alloc(Math.min(size - this.#searchedBytes, searchBytesMax))
    const file = await open(this.#logPath)
    await file.read(bytes, { position: this.#searchedBytes }).finally(() => file.close())
    const linesEnd = bytes.lastIndexOf('\n') + 1
    const isOneLongLine = linesEnd === 0 && bytes.length === searchBytesMax
    this.#searchedBytes += isOneLongLine ? bytes.length : linesEnd
    const found = pattern.exec(bytes.toString('utf8', 0, linesEnd))
    return found ? `${found[0].trim().slice(0, 120)} (${this.#logPath})` : null
  }

  /** No process has the ID 0, which stands for a server that has exited at once. */
  #process(): ProcessIdentity {
    const [pid = 0, startTicks = 0] = this.#read('main.pid').split(' ').map(Number)
    return { pid, startTicks }
  }

  /** Returns whether any file has changed. */
  #writeFiles({ files, grants }: Launch): boolean {
    const all = { ...files, grants: { text: grants.join('\n'), mode: 0o600 } }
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
