// Runs a child process under a time limit. The child gets its own process group, which is killed at
// the end, so that a test cannot leave processes behind.
import { spawn } from 'node:child_process'
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'

/** How a process ended. `output` is the last 4 MiB of its stdout and stderr, interleaved. */
export interface Finished {
  code: number | null
  signal: NodeJS.Signals | null
  output: string
  timedOut: boolean
  ms: number
}

/** Options of `runLimited`. */
export interface Limits {
  limitMs: number
  cwd?: string
  env?: NodeJS.ProcessEnv
  /** Receives all output so far. After it returns true, the process has five seconds to exit. */
  isDone?: (output: string) => boolean
  /** Receives the ID of the process, unless it failed to start. */
  onStart?: (pid: number) => void
  /** A file that receives the output as it arrives. It is replaced, and its folder is created. */
  logPath?: string | undefined
}

const outputCharsMax = 4 * 1024 * 1024
const graceMs = 5_000

/**
 * Runs `command` to its end or its limit. Never rejects: a failure to start gives exit code 127.
 */
export function runLimited(command: string, args: string[], limits: Limits): Promise<Finished> {
  const { logPath } = limits
  if (logPath) {
    mkdirSync(dirname(logPath), { recursive: true })
    writeFileSync(logPath, '')
  }
  const started = performance.now()
  const child = spawn(command, args, {
    cwd: limits.cwd,
    env: limits.env ?? process.env,
    detached: true,
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  if (child.pid !== undefined) limits.onStart?.(child.pid)
  let output = ''
  let timedOut = false
  const expire = () => {
    timedOut = true
    killGroup(child.pid)
  }
  let timer = setTimeout(expire, limits.limitMs)
  let isGraceRunning = false
  const collect = (chunk: Buffer) => {
    if (logPath) appendFileSync(logPath, chunk)
    output = (output + chunk.toString('utf8')).slice(-outputCharsMax)
    if (isGraceRunning || !limits.isDone?.(output)) return
    isGraceRunning = true
    clearTimeout(timer)
    timer = setTimeout(expire, graceMs)
  }
  child.stdout.on('data', collect)
  child.stderr.on('data', collect)
  return new Promise(resolve => {
    const finish = (code: number | null, signal: NodeJS.Signals | null) => {
      clearTimeout(timer)
      killGroup(child.pid)
      resolve({ code, signal, output, timedOut, ms: performance.now() - started })
    }
    child.on('error', error => {
      output += `${error.message}\n`
      finish(127, null)
    })
    // Wait for 'exit' rather than 'close': a leftover grandchild may hold the pipes open.
    child.on('exit', (code, signal) => setImmediate(finish, code, signal))
  })
}

/** Returns a function like `run` that starts its program through the command `prefix`, if there is one. */
export function prefixed(prefix: readonly string[], run = runLimited): typeof runLimited {
  return (program, args, limits) => {
    const [command, ...rest] = [...prefix, program, ...args]
    return run(command!, rest, limits)
  }
}

function killGroup(pid: number | undefined): void {
  if (pid === undefined) return
  try {
    process.kill(-pid, 'SIGKILL')
  } catch {
    // The process group has already exited.
  }
}
