// Lets a loop device on an export grow, and survive a restart of the data process, as a real device does.
// It offers nbdfuse a disk of a fixed, huge size, and connects to the export again whenever a request
// lies beyond the size that its connection knows. loop-device-daemon.ts starts it.
// Arguments: the socket to listen on, the socket of the export, and its name.
import { once } from 'node:events'
import { connect, createServer, type Socket } from 'node:net'
import { setTimeout } from 'node:timers/promises'

const [ownSocket, exportSocket, exportName] = process.argv.slice(2) as [string, string, string]
const offeredBytes = 2n ** 40n
const command = { read: 0, write: 1, disconnect: 2 }
/** HAS_FLAGS, SEND_FLUSH, SEND_TRIM and SEND_WRITE_ZEROES. */
const offeredFlags = 0b110_0101
const retryMs = 200

/** Returns a function that reads an exact number of bytes from a socket, and throws at its end. */
function readerOf(socket: Socket): (length: number) => Promise<Buffer> {
  const chunks = socket[Symbol.asyncIterator]()
  let buffered = Buffer.alloc(0)
  return async length => {
    while (buffered.length < length) {
      const { value, done } = await chunks.next()
      if (done) throw new Error('the connection was closed')
      buffered = Buffer.concat([buffered, value])
    }
    const bytes = buffered.subarray(0, length)
    buffered = buffered.subarray(length)
    return bytes
  }
}

async function openExport() {
  const socket = connect(exportSocket).on('error', () => undefined)
  await once(socket, 'connect')
  const read = readerOf(socket)
  await read(18)
  // The client's flags FIXED_NEWSTYLE and NO_ZEROES, and the option EXPORT_NAME.
  const option = Buffer.from(
    `00000003${Buffer.from('IHAVEOPT').toString('hex')}0000000100000000`,
    'hex',
  )
  option.writeUInt32BE(exportName.length, 16)
  socket.write(Buffer.concat([option, Buffer.from(exportName)]))
  return { socket, read, size: (await read(10)).readBigUInt64BE() }
}

let upstream: Awaited<ReturnType<typeof openExport>> | undefined

async function disconnect(): Promise<void> {
  const socket = upstream?.socket
  upstream = undefined
  if (socket && !socket.destroyed) await once(socket.destroy(), 'close').catch(() => null)
}

async function forward(request: Buffer): Promise<Buffer> {
  const [offset, length] = [request.readBigUInt64BE(16), request.readUInt32BE(24)]
  if (upstream && offset + BigInt(length) > upstream.size) await disconnect()
  upstream ??= await openExport()
  upstream.socket.write(request)
  const reply = await upstream.read(16)
  const error = reply.readUInt32BE(4)
  if (error === 108) throw new Error('the server is shutting down')
  if (error !== 0 || request.readUInt16BE(6) !== command.read) return reply
  return Buffer.concat([reply, await upstream.read(length)])
}

async function serve(client: Socket): Promise<void> {
  // The old style of the handshake needs no negotiation.
  const greeting = Buffer.alloc(152)
  greeting.write('NBDMAGIC')
  greeting.writeBigUInt64BE(0x420281861253n, 8)
  greeting.writeBigUInt64BE(offeredBytes, 16)
  greeting.writeUInt32BE(offeredFlags, 24)
  client.write(greeting)
  const read = readerOf(client)
  for (;;) {
    let request = await read(28)
    const kind = request.readUInt16BE(6)
    if (kind === command.disconnect) return
    if (kind === command.write)
      request = Buffer.concat([request, await read(request.readUInt32BE(24))])
    let reply: Buffer | null = null
    while (!reply)
      reply = await forward(request).catch(() => disconnect().then(() => setTimeout(retryMs, null)))
    client.write(reply)
  }
}

createServer(client => void serve(client).finally(() => process.exit())).listen(ownSocket)
