// Selects the daemon that a command connects to: the one named by --server or SHOAL_SERVER, or else
// the local system daemon.
import { existsSync } from 'node:fs'
import { dirname } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { peerPaths } from '../common/paths.ts'

/** The peer directory of the system daemon. */
export const defaultDir = '/var/lib/shoal'
const systemSocket = '/run/shoal/shoal.sock'

/**
 * Returns the API socket path for `server`, which is `unix:PATH`, an absolute path or unset.
 * @throws ShoalError `usage` for any other form.
 */
export function serverSocket(server: string | undefined): string {
  if (server === undefined || server === '') {
    return existsSync(systemSocket) ? systemSocket : peerPaths(defaultDir).apiSocket
  }
  const path = server.replace(/^unix:/, '')
  if (path !== '' && (path !== server || path.startsWith('/'))) return path
  throw new ShoalError('usage', `invalid daemon address "${server}"`, {
    next: 'use --server unix:/path/to/shoal.sock',
  })
}

/**
 * Returns the run directory of the peer that owns `socket`. If `api.socket` places the socket
 * elsewhere, the run directory is derived from the peer directory `dir` instead.
 */
export function findRunDir(socket: string, dir: string | undefined): string {
  const isInRunDir = peerPaths(dirname(dirname(socket))).apiSocket === socket
  const peerDir = dir ?? (socket === systemSocket ? defaultDir : undefined)
  return isInRunDir || peerDir === undefined ? dirname(socket) : peerPaths(peerDir).run
}
