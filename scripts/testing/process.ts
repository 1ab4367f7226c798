// Runs a child process under a time limit, and measures its processor time. The child gets its own process
// group, which is killed at the end, so that a test cannot leave processes behind.
import { type ChildProcess, spawn } from 'node:child_process'
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { buildReaper, parseReport, type Report } from './reaper.ts'
import type { Times } from './result.ts'

/** How a process ended. `output` is the last 4 MiB of its stdout and stderr, interleaved. */
export interface Finished extends Times {
  /** Null if a signal has ended the process. */
  code: number | null
  output: string
  timedOut: boolean
}

/** Options of `runLimited`. */
export interface Limits {
  limitMs: number
  cwd?: string
  env?: NodeJS.ProcessEnv
  /** Receives all output so far. After it returns true, the process has five seconds to exit. */
  isDone?: (output: string) => boolean
  /** Receives the ID of the process, once it exists. */
  onStart?: (pid: number) => void
  /** A file that receives the output as it arrives. It is replaced, and its folder is created. */
  logPath?: string | undefined
}

const outputCharsMax = 4 * 1024 * 1024
const graceMs = 5_000
const notStarted = 127

/** The processor time that each reaper has reported. The kernel adds it to ours when the reaper ends. */
const reportedCpuMs = new Map<ChildProcess, number>()

/** Returns the processor milliseconds of the finished commands whose reapers still exist. */
export function uncollectedCpuMs(): number {
  const running = [...reportedCpuMs].filter(
    ([{ exitCode, signalCode }]) => exitCode === null && signalCode === null,
  )
  return running.reduce((sum, [, ms]) => sum + ms, 0)
}

/**
 * Runs `command` to its end or its limit. Never rejects: a failure to start gives exit code 127.
 */
export async function runLimited(
  command: string,
  args: string[],
  limits: Limits,
): Promise<Finished> {
  const { logPath } = limits
  if (logPath) {
    mkdirSync(dirname(logPath), { recursive: true })
    writeFileSync(logPath, '')
  }
  const started = performance.now()
  let output = ''
  let timedOut = false
  const expire = () => {
    timedOut = true
    child.killGroup()
  }
  let timer = setTimeout(expire, limits.limitMs)
  let isGraceRunning = false
  const child = new Child(command, args, limits, chunk => {
    if (logPath) appendFileSync(logPath, chunk)
    output = (output + chunk.toString('utf8')).slice(-outputCharsMax)
    if (isGraceRunning || !limits.isDone?.(output)) return
    isGraceRunning = true
    clearTimeout(timer)
    timer = setTimeout(expire, graceMs)
  })
  const { code, cpuMs } = await child.ended
  // The pipes may never close, because a leftover grandchild can hold them. This reads what they contain.
  await new Promise(setImmediate)
  clearTimeout(timer)
  child.killGroup()
  return { code, output, timedOut, ms: performance.now() - started, cpuMs }
}

/** A command that runs below the reaper. */
class Child {
  readonly ended: Promise<NonNullable<Report['end']>>
  #pid: number | undefined
  #isKilled = false

  constructor(command: string, args: string[], limits: Limits, collect: (chunk: Buffer) => void) {
    const reaper = spawn(buildReaper(), [command, ...args], {
      cwd: limits.cwd,
      env: limits.env ?? process.env,
      detached: true,
      stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
    })
    // The reaper lives as long as any daemon of the command, and must not keep this process alive.
    reaper.unref()
    reaper.stdout!.on('data', collect)
    reaper.stderr!.on('data', collect)
    let text = ''
    reaper.stdio[3]!.on('data', chunk => {
      text += chunk
      const { pid } = parseReport(text)
      if (pid === undefined || this.#pid !== undefined) return
      this.#pid = pid
      limits.onStart?.(pid)
      if (this.#isKilled) this.killGroup()
    })
    this.ended = new Promise(resolve => {
      const withoutReport = { code: notStarted, cpuMs: 0 }
      reaper.stdio[3]!.on('end', () => {
        const end = parseReport(text).end ?? withoutReport
        reportedCpuMs.set(reaper, end.cpuMs)
        resolve(end)
      })
      reaper.on('error', error => {
        collect(Buffer.from(`${error.message}\n`))
        resolve(withoutReport)
      })
    })
  }

  /** Kills the command's process group, now or as soon as it exists. */
  killGroup(): void {
    this.#isKilled = true
    if (this.#pid === undefined) return
    try {
      process.kill(-this.#pid, 'SIGKILL')
    } catch {
      // The process group has already exited.
    }
  }
}
