// Binds the API to its unix socket: one daemon per socket.
import { lstat, rm } from 'node:fs/promises'
import { createConnection } from 'node:net'
import { dirname } from 'node:path'
import type { FastifyInstance } from 'fastify'
import { ShoalError } from '../../common/errors.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import { socketPathBytesMax } from '../../common/paths.ts'
import { setAccess } from './socket-access.ts'

const forOurUser = 0o077

export async function listen(
  app: FastifyInstance,
  path: string,
  group: number | undefined,
): Promise<void> {
  if (Buffer.byteLength(path) > socketPathBytesMax) {
    throw new ShoalError('unsupported', `the socket path ${path} is too long for the kernel`, {
      next: `choose a directory so that it has at most ${socketPathBytesMax} bytes`,
    })
  }
  if (await answers(path)) {
    throw new ShoalError('conflict', `another daemon serves ${path} already`, {
      next: 'stop it first, or choose another directory: --dir',
    })
  }
  await clear(path)
  await bind(app, path)
  setAccess(path, group)
}

async function bind(app: FastifyInstance, path: string): Promise<void> {
  try {
    makeDir(dirname(path))
    await listenUnseen(app, path)
  } catch (thrown) {
    throw new ShoalError('usage', `${path} cannot be the socket of the API`, {
      why: (thrown as Error).message,
      next: 'choose another path: api.socket in shoal.toml; or let this user write there',
    })
  }
}

/** Nobody else connects before it is settled who may. */
async function listenUnseen(app: FastifyInstance, path: string): Promise<void> {
  const umask = process.umask(forOurUser)
  try {
    await app.listen({ path })
  } finally {
    process.umask(umask)
  }
}

/** A socket that a killed daemon left behind. ANYTHING ELSE STAYS: the path may be a mistake. */
async function clear(path: string): Promise<void> {
  const found = await lstat(path).catch(() => null)
  if (found === null) return
  if (!found.isSocket()) {
    throw new ShoalError('conflict', `${path} is there already, and is no socket`, {
      next: 'choose another path for the socket: api.socket in shoal.toml',
    })
  }
  await rm(path, { force: true })
}

function answers(path: string): Promise<boolean> {
  return new Promise(resolve => {
    const socket = createConnection(path)
    socket.once('connect', () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}
