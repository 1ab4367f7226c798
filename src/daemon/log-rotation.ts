// Rotates the logs in the peer directory. Their writers keep them open for appending, and the data
// process must never wait for this one. So a log is copied and then truncated, instead of renamed.
import { once } from 'node:events'
import { copyFile, mkdir, rename, rm, stat } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import { Worker } from 'node:worker_threads'
import type { Loops } from '../common/loop.ts'
import { DeletedLog } from './deleted-log.ts'

const checkEveryMs = 5_000

/** The program of `moveRest`. On a thread of its own, nothing comes between its last read and the truncation. */
const moveScript = `
const fs = require('node:fs')
let { path, copy, position } = require('node:worker_threads').workerData
const file = fs.openSync(path, 'r+')
const buffer = Buffer.alloc(2 ** 20)
for (let count = 1; count > 0; position += count) {
  count = fs.readSync(file, buffer, { position })
  if (count > 0) fs.appendFileSync(copy, buffer.subarray(0, count))
}
fs.ftruncateSync(file)`

/**
 * The settings of log rotation. A log is rotated once it has `bytes`, and `keep` older files
 * remain.
 */
export interface LogLimits {
  bytes: number
  keep: number
}

/**
 * Rotates the log at `path` if it is too large, and restores it if it was deleted, now and then periodically.
 * `pid` returns the process whose standard error it is.
 */
export function startLogRotation(
  path: string,
  pid: () => number | null,
  limits: LogLimits,
  loops: Loops,
): void {
  const deleted = new DeletedLog(path, pid, limits.bytes)
  const check = () => deleted.follow().finally(() => rotateIfLarge(path, limits))
  loops.repeat(`rotate ${basename(path)}`, checkEveryMs, check).wake()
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
    await moveRest(path, copy, (await stat(copy)).size)
  } catch (thrown) {
    await rm(copy, { force: true })
    throw thrown
  }
  for (let age = keep - 1; age >= 1; age--)
    await rename(`${path}.${age}`, `${path}.${age + 1}`).catch(ignoreMissing)
  await rename(copy, `${path}.1`)
}

/** Appends the lines that were written during the copy, and empties the log. */
async function moveRest(path: string, copy: string, position: number): Promise<void> {
  const options = { eval: true, execArgv: [], workerData: { path, copy, position } }
  await once(new Worker(moveScript, options), 'exit')
}

function ignoreMissing(error: NodeJS.ErrnoException): undefined {
  if (error.code !== 'ENOENT') throw error
}
