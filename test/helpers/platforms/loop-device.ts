// A block device on an NBD export, for kernels without ublk and nbd: a loop device on a file of nbdfuse.
// nbdfuse cannot grow its file, so it connects through a relay that offers the greatest size of a volume,
// and the loop device has the real size as its limit. The relay runs in the test's process, which must
// therefore never block on the device.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { constants, existsSync, mkdirSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { createServer, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { connectAsNewClient } from '../clients/new-client.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { until } from '../until.ts'

const commands = { read: 0, write: 1, disconnect: 2 }
/** The old-style greeting: a size of 64 TiB, with flush, FUA, trim and write-zeroes. */
const greeting = Buffer.concat([
  Buffer.from('NBDMAGIC'),
  Buffer.from('0000420281861253' + '0000400000000000' + '0000006d', 'hex'),
  Buffer.alloc(124),
])
const eio = Buffer.from('6744669800000005', 'hex')
/** losetup cannot change a limit, so this does it with LOOP_GET_STATUS64 and LOOP_SET_STATUS64. */
const setLimit = `open(my $d, '<', $ARGV[0]) or die $!; my $s = "\\0" x 232; ioctl($d, 0x4C05, $s) or die $!;
  substr($s, 32, 8) = pack('Q', $ARGV[1]); ioctl($d, 0x4C04, $s) or die $!`

/** A loop device whose requests go to one export. After the export has ended, they fail with EIO. */
export class LoopDevice {
  path = ''
  /** Is told of each request, with its data, and of its reply. That is null if the connection has ended. */
  observe: (request: Buffer[], reply: Buffer | null) => void = () => undefined
  readonly #dir: string
  readonly #uri: URL
  #relay: Server | undefined
  #fuse: ChildProcess | undefined
  #upstream: Socket | undefined
  #isStale = false

  /** `dir` is a new directory for the sockets and the mount. */
  constructor(dir: string, uri: string) {
    this.#dir = dir
    this.#uri = new URL(uri)
  }

  async start(sizeBytes: number, isReadOnly: boolean): Promise<void> {
    const [socket, mount, pidFile] = ['relay', 'mnt', 'pid'].map(name => join(this.#dir, name))
    mkdirSync(mount!, { recursive: true })
    await this.#connect()
    this.#relay = createServer(
      client => void this.#serve(client).catch(() => client.destroy()),
    ).listen(socket)
    const args = ['-C', '1', '-P', pidFile!, join(mount!, 'disk'), '--unix', socket!]
    this.#fuse = spawn('nbdfuse', args, { stdio: 'ignore' })
    await until('nbdfuse', () => existsSync(pidFile!))
    const options = [
      '--direct-io=on',
      '--sizelimit',
      String(sizeBytes),
      ...(isReadOnly ? ['-r'] : []),
    ]
    this.path = (await tool('losetup', '--find', '--show', ...options, join(mount!, 'disk'))).trim()
  }

  async grow(sizeBytes: number): Promise<void> {
    // A connection keeps the size with which it began.
    this.#isStale = true
    await tool('perl', '-e', setLimit, this.path, String(sizeBytes))
  }

  /** Whether the device is mounted, or open in any process. */
  async isBusy(): Promise<boolean> {
    const file = await open(this.path, constants.O_RDONLY | constants.O_EXCL).catch(() => null)
    await file?.close()
    // A process with another root directory has a longer path.
    const search = `find /proc/[0-9]*/fd -lname '*${this.path}' 2>/dev/null || true`
    return file === null || (await tool('sh', '-c', search)) !== ''
  }

  /** Removes the device. A process that still has it open gets I/O errors. */
  async remove(): Promise<void> {
    await tool('blockdev', '--flushbufs', this.path).catch(() => undefined)
    await tool('losetup', '--detach', this.path)
    await tool('umount', '--lazy', join(this.#dir, 'mnt'))
    this.#fuse?.kill('SIGKILL')
    this.#relay?.close()
    this.#upstream?.destroy()
  }

  /** Negotiates with the option EXPORT_NAME, so that all replies are simple ones. */
  async #connect(): Promise<void> {
    this.#upstream?.destroy()
    const socket = await connectAsNewClient(this.#uri.href)
    if (!socket) throw new Error('the export has no socket')
    this.#upstream = socket
    const name = Buffer.from(decodeURIComponent(this.#uri.pathname.slice(1)))
    await take(socket, 18)
    socket.write(
      Buffer.concat([
        Buffer.from('\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0'),
        Buffer.of(name.length),
        name,
      ]),
    )
    await take(socket, 10)
  }

  /** Passes one request at a time on, so that the connection can be replaced between any two. */
  async #serve(client: Socket): Promise<void> {
    client.on('error', () => undefined).write(greeting)
    for (;;) {
      const header = await take(client, 28)
      const [command, length] = [header.readUInt16BE(6), header.readUInt32BE(24)]
      if (command === commands.disconnect) return
      const payload = command === commands.write ? [await take(client, length)] : []
      const request = [header, ...payload]
      const replyBytes = command === commands.read ? length : 0
      const reply = await this.#forward(request, replyBytes).catch(() => null)
      this.observe(request, reply)
      client.write(reply ?? Buffer.concat([eio, header.subarray(8, 16)]))
    }
  }

  async #forward(request: Buffer[], replyBytes: number): Promise<Buffer> {
    if (this.#isStale) {
      this.#isStale = false
      await this.#connect()
    }
    const upstream = this.#upstream!
    upstream.write(Buffer.concat(request))
    const header = await take(upstream, 16)
    const hasData = replyBytes > 0 && header.readUInt32BE(4) === 0
    return hasData ? Buffer.concat([header, await take(upstream, replyBytes)]) : header
  }
}

/** Reads exactly `count` bytes. Throws if the connection ends before. */
async function take(socket: Socket, count: number): Promise<Buffer> {
  const parts: Buffer[] = []
  for (let left = count; left > 0;) {
    // Bytes that stay in the buffer would make each wait end at once, and starve the event loop.
    const bytes: Buffer | null = socket.read(Math.min(left, socket.readableLength || left))
    if (bytes) {
      parts.push(bytes)
      left -= bytes.length
      continue
    }
    if (socket.destroyed || socket.readableEnded) throw new Error('the connection has ended')
    const done = new AbortController()
    await Promise.race(['readable', 'close'].map(event => once(socket, event, done))).finally(() =>
      done.abort(),
    )
  }
  return Buffer.concat(parts)
}
