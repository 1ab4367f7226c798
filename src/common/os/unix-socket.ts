// Gives a listening unix socket its file back, after an operator or a cleaner of old files has deleted that.
import { once } from 'node:events'
import { lstat } from 'node:fs/promises'
import { createConnection, type Server } from 'node:net'
import { dirname } from 'node:path'
import { exists } from './exists.ts'
import { makeDir } from './make-dir.ts'

/** How often the daemon checks that its sockets, pid files and logs still exist. */
export const deletionCheckMs = 5_000
/** The umask under which a socket is created, so that no other user connects before it is shared. */
export const ownerOnlyUmask = 0o077

/**
 * Listens at `path` again if the file is missing, and returns whether it was. The new socket is private,
 * and a missing directory gets `dirMode`. Connections that are in use stay open.
 * @throws The errors of the file system, after which the call can be repeated.
 */
export async function listenAgainIfDeleted(
  server: Server,
  path: string,
  isClosed: () => boolean,
  dirMode?: number,
): Promise<boolean> {
  if (await exists(path)) return false
  await makeDir(dirname(path), dirMode)
  if (isClosed()) return false
  // This also unlinks the path, so it must come first.
  if (server.listening) server.close()
  await once(
    withPrivateUmask(() => server.listen(path)),
    'listening',
  )
  return true
}

/**
 * Notes which file is at `path`, and returns a check of whether that socket is lost: deleted, or replaced
 * by a file on which no process listens. The check does not connect to the original socket, because that
 * would start the service of a socket unit.
 */
export async function watchSocket(path: string): Promise<() => Promise<boolean>> {
  const identify = () =>
    lstat(path).then(
      ({ dev, ino }) => `${dev}:${ino}`,
      () => null,
    )
  const original = await identify()
  return async () => {
    const found = await identify()
    return found === null || (found !== original && !(await isListening(path)))
  }
}

/** Returns whether a process accepts connections at `path`. */
export function isListening(path: string): Promise<boolean> {
  return new Promise(resolve => {
    const socket = createConnection(path)
    socket.once('connect', () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}

/** Runs the synchronous `create`, so that no other user can open the files that it creates. */
function withPrivateUmask<T>(create: () => T): T {
  const umask = process.umask(ownerOnlyUmask)
  try {
    return create()
  } finally {
    process.umask(umask)
  }
}
