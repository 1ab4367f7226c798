// The program that reads an image for a task of the daemon. It gives up its privileges, downloads, unpacks
// and checks the image, and serves the raw disk over NBD until its standard input ends. `ImageReader`
// starts it.

import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { poll } from '../common/clock.ts'
import { ShoalError, toProblem, toShoalError } from '../common/errors.ts'
import { native } from '../native.ts'
import { type Image, inspectImage } from './image.ts'
import { start } from './programs.ts'
import type { ReaderOrder, ReaderReport } from './reader.ts'
import { isUrl, parseChecksum, Staging, withTitles } from './staging.ts'

const serverStartMs = 60_000
/** The reader's directory, by a path that works even if its user may not search the parents. */
const ownDir = '/proc/self/cwd'

function send(report: ReaderReport): void {
  process.stdout.write(`${JSON.stringify(report)}\n`)
}

function sendError(thrown: unknown, { source, dir }: ReaderOrder): void {
  // An upload keeps its bare name, because its client does not know where it is stored.
  const titles = new Map([
    [join(ownDir, source), source],
    [ownDir, dir],
  ])
  send({ error: toProblem(withTitles(toShoalError(thrown), titles)) })
}

function dropPrivileges(user: number): void {
  // That user may be unable to read the installation.
  native()
  process.setgroups!([])
  process.setgid!(user)
  process.setuid!(user)
}

async function serve({ format, name }: Image, socket: string): Promise<void> {
  await rm(socket, { force: true })
  const flags = ['--read-only', '--persistent', '--shared=4', `--socket=${socket}`]
  const server = start(['qemu-nbd', ...flags, '--format', format, name])
  const hasEnded = () => server.child.exitCode !== null
  await poll(serverStartMs, 10, async () => existsSync(socket) || hasEnded() || undefined)
  if (existsSync(socket) && !hasEnded()) return
  server.child.kill()
  throw new ShoalError('io', 'qemu-nbd has failed', { why: (await server.exit).errors })
}

async function read(order: ReaderOrder): Promise<void> {
  process.chdir(order.dir)
  if (order.user !== null) dropPrivileges(order.user)
  Object.assign(process.env, order.environment, { TMPDIR: ownDir })
  const source = isUrl(order.source) ? order.source : join(ownDir, order.source)
  const staging = new Staging('', source, {
    bytesMax: order.bytesMax,
    progress: label => ({ update: (done, total) => send({ label, done, total: total ?? 0 }) }),
  })
  const checksum = order.checksum === undefined ? undefined : parseChecksum(order.checksum)
  const path = await staging.prepare(checksum, order.format === 'raw')
  const { format, isForced } = order
  const { extents } = staging
  const image = await inspectImage(path, { format, isForced, extents, isPrivate: true }).catch(
    thrown => Promise.reject(staging.explain(toShoalError(thrown))),
  )
  await serve(image, join(ownDir, order.socket))
  const omissions = [...staging.omissions, ...image.omissions]
  send({ image: { format: image.format, size: image.size, table: image.table, omissions } })
}

// The programs that this one has started end with it.
createInterface({ input: process.stdin })
  .once('line', line => {
    const order: ReaderOrder = JSON.parse(line)
    read(order).catch(thrown => sendError(thrown, order))
  })
  .once('close', () => process.exit())
