// Connects to the unix socket of an export as a client that the peer has not seen. A peer binds a process
// to its export (docs/internals/clients.md), but the process of a test stands for many clients in turn.
import { spawn } from 'node:child_process'
import { connect, type Socket } from 'node:net'
import { dirname } from 'node:path'

/** A program that connects and reads nothing, so that the server's greeting stays in the socket. */
const connector = `
  const socket = require('node:net').connect(process.argv[1]).pause()
  socket.on('error', () => process.exit(1))
  socket.on('connect', () => process.send('connected', socket, () => process.disconnect()))`

/** The names and IDs that this process has used, each with the directory of its peer. */
const used = new Set<string>()

/**
 * Returns a connection to the socket of an `nbd+unix` URI, or null. The first one for a volume on a peer
 * comes from this process, and each later one from a short-lived child.
 */
export function connectAsNewClient(uri: string): Promise<Socket | null> {
  const { pathname, searchParams } = new URL(uri)
  const path = searchParams.get('socket')!
  const peer = dirname(path).replace(/\/nbd\.d$/, '')
  const keys = pathname.split('~').map(part => `${peer} ${part}`)
  const isFirst = keys.every(key => !used.has(key))
  return new Promise(resolve => {
    if (isFirst) {
      for (const key of keys) used.add(key)
      const socket = connect(path, () => resolve(socket)).on('error', () => resolve(null))
      return
    }
    spawn(process.execPath, ['-e', connector, path], {
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
      .on('message', (_, socket) => resolve((socket as Socket).on('error', () => undefined)))
      .on('close', () => resolve(null))
  })
}
