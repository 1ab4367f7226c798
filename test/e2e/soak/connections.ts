// The two protocols over which the clients of the soak test reach a volume. A request that fails or
// times out has an unknown outcome.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { Initiator, statuses } from '../../helpers/clients/iscsi-initiator.ts'
import { blockBytes, NbdSocket, type Outcome } from '../../helpers/clients/nbd-socket.ts'
import type { NetPeer } from '../../helpers/cluster/net-cluster.ts'
import { within } from '../../helpers/sleep.ts'
import type { Run } from './run.ts'

/** After this time a client gives up its connection. Some faults are shorter, and some longer. */
export const requestLimitMs = 8_000
/** The name of the iSCSI initiator. */
export const initiator = 'iqn.2026-01.test:soak'
/** One PDU carries two blocks, unless a login negotiates more. */
const pduBlocks = 2

/** An open volume, addressed in blocks. False and null mean that the request has failed. */
export interface Connection {
  read(first: number, count: number): Promise<Buffer | null>
  write(first: number, data: Buffer): Promise<boolean>
  discard(first: number, count: number): Promise<boolean>
  close(): void
}

/** Exports a volume or a snapshot on `peer`, and connects to it. Throws like the API. */
export async function openSocket(peer: NetPeer, volume: string, takeover: boolean) {
  const body = { volume, kind: 'nbd', takeover } as const
  const { uri } = await peer.api.call('export.create', { body })
  return NbdSocket.open(uri)
}

/** Wraps an NBD socket, and counts the errors that it reports. */
export function overNbd(run: Run, socket: NbdSocket): Connection {
  const finish = async (request: Promise<Outcome>) => {
    const outcome = await within(requestLimitMs, request)
    if (outcome === null || outcome === 'gone') return null
    if (outcome.errno === 0) return outcome
    run.count(`NBD replies with errno ${outcome.errno}`)
    return null
  }
  return {
    read: async (first, count) =>
      (await finish(socket.read(first, count * blockBytes)))?.data ?? null,
    write: async (first, data) => (await finish(socket.write(first, data))) !== null,
    discard: async (first, count) =>
      (await finish(socket.discard(first, count * blockBytes))) !== null,
    close: () => socket.close(),
  }
}

/** Logs in from the machine of `host` to a volume with blocks of 4 KiB. Returns null on a failure. */
export async function overIscsi(run: Run, host: NetPeer, uri: string): Promise<Connection | null> {
  const socket = await connectFrom(host, new URL(uri))
  if (!socket) return null
  const login = Initiator.login(uri, initiator, socket).catch(() => null)
  const session = await within(requestLimitMs, login)
  if (session) return new IscsiConnection(run, session)
  socket.destroy()
  return null
}

class IscsiConnection implements Connection {
  readonly #run: Run
  readonly #session: Initiator

  constructor(run: Run, session: Initiator) {
    this.#run = run
    this.#session = session
  }

  async read(first: number, count: number): Promise<Buffer | null> {
    const parts: Buffer[] = []
    for (let at = 0; at < count; at += pduBlocks) {
      const blocks = Math.min(pduBlocks, count - at)
      const part = await this.#command(rangeCdb(0x28, first + at, blocks), blocks * blockBytes)
      if (!part) return null
      parts.push(part)
    }
    return Buffer.concat(parts)
  }

  async write(first: number, data: Buffer): Promise<boolean> {
    for (let at = 0; at * blockBytes < data.length; at += pduBlocks) {
      const part = data.subarray(at * blockBytes, (at + pduBlocks) * blockBytes)
      const cdb = rangeCdb(0x2a, first + at, part.length / blockBytes)
      if (!(await this.#command(cdb, part))) return false
    }
    return true
  }

  /** Sends UNMAP with one descriptor (SBC-3, 5.28). */
  async discard(first: number, count: number): Promise<boolean> {
    const list = Buffer.concat([Buffer.from([0, 22, 0, 16])], 24)
    list.writeUInt32BE(first, 12)
    list.writeUInt32BE(count, 16)
    return (await this.#command(rangeCdb(0x42, 0, list.length), list)) !== null
  }

  close(): void {
    this.#session.socket.destroy()
  }

  async #command(cdb: number[], transfer: Buffer | number): Promise<Buffer | null> {
    const request = this.#session.run(cdb, transfer).catch(() => null)
    const reply = await within(requestLimitMs, request)
    if (reply?.status === statuses.good) return reply.data
    if (reply) this.#run.count(`iSCSI replies with status ${reply.status}`)
    return null
  }
}

function rangeCdb(opcode: number, block: number, length: number): number[] {
  const cdb = Buffer.from([opcode, 0, 0, 0, 0, 0, 0, 0, 0, 0])
  cdb.writeUInt32BE(block, 2)
  cdb.writeUInt16BE(length, 7)
  return [...cdb]
}

/** The test has no route to the peers, so a process in a peer's namespace connects for it. */
async function connectFrom({ namespace }: NetPeer, { hostname, port }: URL) {
  const script = `
    const socket = require('node:net').connect(${port}, '${hostname}')
    socket.on('connect', () => process.send('connected', socket, () => process.exit()))
    socket.on('error', () => process.exit())`
  const child = spawn('ip', ['netns', 'exec', namespace, process.execPath, '-e', script], {
    stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    timeout: requestLimitMs,
  })
  const [, socket] = await Promise.race([once(child, 'message'), once(child, 'disconnect')])
  return socket as Socket | undefined
}
