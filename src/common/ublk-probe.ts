// Finds out whether this machine can have ublk devices, by letting the data program start one.
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { promisify } from 'node:util'
import { dataProgram } from './data-program.ts'

/** Longer than the timeouts of the program's own commands, so that it can delete its device. */
const timeoutMs = 150_000

/** Returns whether the ublk driver is loaded. A container may see it only in sysfs. */
export function isUblkLoaded(): boolean {
  return ['/dev/ublk-control', '/sys/class/misc/ublk-control'].some(path => existsSync(path))
}

/** Starts and removes a ublk device. Returns why that has failed, or null. */
export function whyUblkFails(): Promise<string | null> {
  return promisify(execFile)(dataProgram, ['--check-ublk'], { timeout: timeoutMs }).then(
    () => null,
    ({ stderr, message }) => stderr?.trim().split('\n').at(-1) || message,
  )
}
