// Gives a listening unix socket its file back, after an operator or a cleaner of old files has deleted that.
import { once } from 'node:events'
import type { Server } from 'node:net'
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

/** Runs the synchronous `create`, so that no other user can open the files that it creates. */
function withPrivateUmask<T>(create: () => T): T {
  const umask = process.umask(ownerOnlyUmask)
  try {
    return create()
  } finally {
    process.umask(umask)
  }
}
