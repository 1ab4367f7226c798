// Connects to the unix socket of an export as a client that the peer has not seen. A peer binds a process
// to its export (docs/internals/clients.md), but the process of a test stands for many clients in turn.
import { spawn } from 'node:child_process'
import type { Socket } from 'node:net'

/** A program that connects and reads nothing, so that the server's greeting stays in the socket. */
const connector = `
  const socket = require('node:net').connect(process.argv[1]).pause()
  socket.on('error', () => process.exit(1))
  socket.on('connect', () => process.send('connected', socket, () => process.disconnect()))`

/**
 * Returns a connection to the socket of an `nbd+unix` URI, or null. It comes from a child that has exited,
 * so it is never fenced, and keeps no other process from writing.
 */
export function connectAsNewClient(uri: string): Promise<Socket | null> {
  const path = new URL(uri).searchParams.get('socket')!
  return new Promise(resolve => {
    let socket: Socket | null = null
    spawn(process.execPath, ['-e', connector, path], {
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
      .on('message', (_, handle) => (socket = (handle as Socket).on('error', () => undefined)))
      .on('close', () => resolve(socket))
  })
}
