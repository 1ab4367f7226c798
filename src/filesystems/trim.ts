// Runs fstrim(8) for the daemon's weekly trims. A trim keeps its mount busy, so any process of Shoal that
// unmounts the file system first ends it.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFile } from 'node:fs/promises'
import { text } from 'node:stream/consumers'
import { ShoalError } from '../common/errors.ts'
import { processIds } from './mount-table.ts'

/** The name under which these trims run, which tells them from those of the operator. */
const processName = 'shoal-trim'

/**
 * Discards the free space of the file system at `dir`. Returns false if that was interrupted.
 * @throws ShoalError `io`; the error of the start if fstrim is not installed.
 */
export async function trim(dir: string, signal: AbortSignal): Promise<boolean> {
  const options = { argv0: processName, signal, killSignal: 'SIGKILL' } as const
  const child = spawn('fstrim', [dir], { ...options, stdio: ['ignore', 'ignore', 'pipe'] })
  try {
    const [why, [status]] = await Promise.all([text(child.stderr), once(child, 'close')])
    if (status === null || status === 0) return status === 0
    throw new ShoalError('io', `fstrim failed: ${why.trim()}`)
  } catch (thrown) {
    if (signal.aborted) return false
    throw thrown
  }
}

/** Kills the `trim` of `dir`, whichever process has started it. Returns whether there was one. */
export async function interruptTrim(dir: string): Promise<boolean> {
  for (const pid of await processIds()) {
    const read = (name: string) => readFile(`/proc/${pid}/${name}`, 'utf8').catch(() => '')
    // Reading the command line of a process can wait for that process's I/O.
    if ((await read('comm')) !== 'fstrim\n') continue
    if ((await read('cmdline')) !== `${processName}\0${dir}\0`) continue
    try {
      return process.kill(Number(pid), 'SIGKILL')
    } catch {
      // It has just ended.
      return true
    }
  }
  return false
}
