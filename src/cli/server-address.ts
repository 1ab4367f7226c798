// Which daemon a command talks to: --server, else SHOAL_SERVER, else the one of this machine.
import { existsSync } from 'node:fs'
import { dirname } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { peerPaths } from '../common/paths.ts'

export const defaultDir = '/var/lib/shoal'
const systemSocket = '/run/shoal/shoal.sock'

/** The path of the unix socket. */
export function serverSocket(server: string | undefined): string {
  if (server === undefined || server === '') {
    return existsSync(systemSocket) ? systemSocket : peerPaths(defaultDir).apiSocket
  }
  const path = server.replace(/^unix:/, '')
  if (path !== '' && (path !== server || path.startsWith('/'))) return path
  throw new ShoalError('usage', `"${server}" is no address of a daemon`, {
    next: 'write --server unix:/path/to/shoal.sock',
  })
}

/** DIR/run of the peer with this socket, which `api.socket` may have moved out of it. */
export function runDirOf(socket: string, dir: string | undefined): string {
  const isInPlace = peerPaths(dirname(dirname(socket))).apiSocket === socket
  const named = dir ?? (socket === systemSocket ? defaultDir : undefined)
  return isInPlace || named === undefined ? dirname(socket) : peerPaths(named).run
}
