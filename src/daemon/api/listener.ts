// Binds the REST API to its Unix socket. It replaces a stale socket, refuses to take over one that
// another daemon serves, and sets the permissions. `Control` calls it at startup.

import { lstat, rm } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import type { FastifyInstance } from 'fastify'
import { ShoalError } from '../../common/errors.ts'
import type { Loops } from '../../common/loop.ts'
import { setAccess } from '../../common/os/accounts.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import {
  deletionCheckMs,
  isListening,
  listenAgainIfDeleted,
  ownerOnlyUmask,
  watchSocket,
} from '../../common/os/unix-socket.ts'
import { socketPathBytesMax } from '../../common/paths.ts'

/**
 * Starts listening on `path`, accessible to the daemon's user and to the group with ID `group`.
 * @throws ShoalError `unsupported` if the path is too long; `conflict` if it is in use or is not a
 *   socket; `usage` if the socket cannot be created.
 */
export async function listen(
  app: FastifyInstance,
  path: string,
  group: number | undefined,
): Promise<void> {
  if (Buffer.byteLength(path) > socketPathBytesMax) {
    throw new ShoalError('unsupported', `the socket path ${path} is too long for the kernel`, {
      next: `choose a path of at most ${socketPathBytesMax} bytes`,
    })
  }
  if (await isListening(path)) {
    throw new ShoalError('conflict', `another daemon is already listening on ${path}`, {
      next: 'stop it first, or choose another directory: --dir',
    })
  }
  await removeStaleSocket(path)
  await bind(app, path)
  await setAccess(path, group)
}

/** Creates the socket of a listening `app` again whenever it is lost, until `loops` stop. */
export function keepListening(
  app: FastifyInstance,
  path: string,
  group: number | undefined,
  loops: Loops,
): void {
  let isClosed = false
  loops.onStop(() => (isClosed = true))
  restoreWhenLost(path, loops, async () => {
    await removeStaleSocket(path)
    if (await listenAgainIfDeleted(app.server, path, () => isClosed)) await setAccess(path, group)
  })
}

/** Calls `restore` whenever the socket at `path` has been deleted, or replaced by a dead one. */
export function restoreWhenLost(path: string, loops: Loops, restore: () => Promise<unknown>): void {
  let watch = watchSocket(path)
  loops.repeat(`restore the socket ${basename(path)}`, deletionCheckMs, async () => {
    const isLost = await watch
    if (!(await isLost())) return
    await restore()
    watch = watchSocket(path)
  })
}

async function bind(app: FastifyInstance, path: string): Promise<void> {
  try {
    await makeDir(dirname(path))
    await listenPrivately(app, path)
  } catch (thrown) {
    throw new ShoalError('usage', `cannot create the API socket ${path}`, {
      why: (thrown as Error).message,
      next: 'set api.socket in shoal.toml to another path, or give this user write access',
    })
  }
}

/** Creates the socket with a strict umask, so that no other user connects before `setAccess`. */
async function listenPrivately(app: FastifyInstance, path: string): Promise<void> {
  const umask = process.umask(ownerOnlyUmask)
  try {
    await app.listen({ path })
  } finally {
    process.umask(umask)
  }
}

/** Removes a socket left by a killed daemon. Any other file is kept: the path may be a typo. */
async function removeStaleSocket(path: string): Promise<void> {
  const found = await lstat(path).catch(() => null)
  if (found === null) return
  if (!found.isSocket()) {
    throw new ShoalError('conflict', `${path} exists and is not a socket`, {
      next: 'set api.socket in shoal.toml to another path',
    })
  }
  await rm(path, { force: true })
}
