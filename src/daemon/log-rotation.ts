// Rotates the logs in the peer directory. Their writers keep them open for appending, and the data
// process must never wait for this one. So a log is copied and then truncated, instead of renamed.
import { appendFileSync, closeSync, ftruncateSync, openSync, readSync } from 'node:fs'
import { copyFile, mkdir, rename, rm, stat } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import type { Loops } from '../common/loop.ts'

const checkEveryMs = 5_000

/**
 * The settings of log rotation. A log is rotated once it has `bytes`, and `keep` older files
 * remain.
 */
export interface LogLimits {
  bytes: number
  keep: number
}

/**
 * Rotates the log files at `paths` if they are too large, now and then periodically for as long as
 * the process runs.
 */
export function startLogRotation(paths: string[], limits: LogLimits, loops: Loops): void {
  for (const path of paths)
    loops.repeat(`rotate ${basename(path)}`, checkEveryMs, () => rotateIfLarge(path, limits)).wake()
}

/**
 * Moves the content of a large log to `PATH.1`, after the older files have moved up by one. Only a line
 * that is written between the last read and the truncation, which are two consecutive system calls, is lost.
 * @throws The error of a system call. Nothing but the oldest file is then gone.
 */
export async function rotateIfLarge(path: string, { bytes, keep }: LogLimits): Promise<void> {
  const found = await stat(path).catch(ignoreMissing)
  // If the operator has deleted the directory, no data process, share or service could start.
  if (found === undefined) await mkdir(dirname(path), 0o700).catch(() => undefined)
  if (found === undefined || found.size < bytes) return
  // This comes first, because it makes room on a full file system.
  await rm(`${path}.${keep}`, { force: true })
  const copy = `${path}.new`
  try {
    await copyFile(path, copy)
    moveRest(path, copy, (await stat(copy)).size)
  } catch (thrown) {
    await rm(copy, { force: true })
    throw thrown
  }
  for (let age = keep - 1; age >= 1; age--)
    await rename(`${path}.${age}`, `${path}.${age + 1}`).catch(ignoreMissing)
  await rename(copy, `${path}.1`)
}

/** Appends the lines that were written during the copy, and empties the log. */
function moveRest(path: string, copy: string, position: number): void {
  const file = openSync(path, 'r+')
  try {
    const buffer = Buffer.alloc(2 ** 20)
    for (let count = 1; count > 0; position += count) {
      count = readSync(file, buffer, { position })
      if (count > 0) appendFileSync(copy, buffer.subarray(0, count))
    }
    ftruncateSync(file)
  } finally {
    closeSync(file)
  }
}

function ignoreMissing(error: NodeJS.ErrnoException): undefined {
  if (error.code !== 'ENOENT') throw error
}
