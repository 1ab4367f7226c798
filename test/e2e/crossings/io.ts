// Reads and writes volumes as their clients do: over NBD on a socket or with TLS, or over iSCSI. Each
// operation has a connection of its own.
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { Initiator, statuses } from '../../helpers/clients/iscsi-initiator.ts'
import { blockBytes, NbdSocket, type Outcome } from '../../helpers/clients/nbd-socket.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep, within } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'
import { type ClockedSite, initiator } from './clocked-site.ts'
import type { Volume } from './model.ts'
import { titleOf, type World } from './world.ts'

/** The block size of all volumes. */
export const sectorBytes = 512
/** What fits into one PDU unless the login negotiates more (RFC 7143, section 13.12). */
const pduBytes = 8192

/** A connection to one volume. Offsets and lengths are bytes. A failed request throws. */
export interface Connection {
  read(bytes: number): Promise<Buffer>
  write(offset: number, data: Buffer): Promise<unknown>
  discard(offset: number, bytes: number): Promise<unknown>
  close(): void
}

/** Connects to an address of `site`. Returns null if that is refused. */
export async function connect(site: ClockedSite, uri: string): Promise<Connection | null> {
  if (uri.startsWith('iscsi:')) return Initiator.login(uri, initiator).then(overIscsi, () => null)
  const socket = await (uri.startsWith('nbds:')
    ? NbdSocket.openTls(uri, site.tls)
    : NbdSocket.open(uri))
  return socket && overNbd(socket)
}

function overNbd(socket: NbdSocket): Connection {
  const expect = async (request: Promise<Outcome>) => {
    const outcome = (await within(hangGuardMs, request)) ?? 'no reply'
    if (typeof outcome !== 'string' && outcome.errno === 0) return outcome.data!
    throw new Error(`an NBD request has failed: ${JSON.stringify(outcome)}`)
  }
  return {
    read: bytes => expect(socket.read(0, bytes)),
    write: (offset, data) => expect(socket.write(offset / blockBytes, data)),
    discard: (offset, bytes) => expect(socket.discard(offset / blockBytes, bytes)),
    close: () => socket.close(),
  }
}

function overIscsi(session: Initiator): Connection {
  const run = async (cdb: Buffer, transfer: Buffer | number) => {
    const { status, data } = await session.run([...cdb], transfer)
    assert.is(status, statuses.good, `SCSI command ${cdb.toString('hex')}: ${data.toString('hex')}`)
    return data
  }
  const [read10, write10, unmap] = [0x28, 0x2a, 0x42]
  const cdbOf = (opcode: number, offset: number, count: number) => {
    const cdb = Buffer.alloc(10).fill(opcode, 0, 1)
    cdb.writeUInt32BE(offset / sectorBytes, 2)
    cdb.writeUInt16BE(count, 7)
    return cdb
  }
  return {
    async read(bytes) {
      const parts = []
      for (let at = 0; at < bytes; at += pduBytes) {
        const length = Math.min(pduBytes, bytes - at)
        parts.push(await run(cdbOf(read10, at, length / sectorBytes), length))
      }
      return Buffer.concat(parts)
    },
    async write(offset, data) {
      for (let at = 0; at < data.length; at += pduBytes) {
        const part = data.subarray(at, at + pduBytes)
        await run(cdbOf(write10, offset + at, part.length / sectorBytes), part)
      }
    },
    discard(offset, bytes) {
      // The parameter list of UNMAP with one descriptor (SBC-3, 5.28.2).
      const list = Buffer.alloc(24)
      list.set([0, 22, 0, 16])
      list.writeUInt32BE(offset / sectorBytes, 12)
      list.writeUInt32BE(bytes / sectorBytes, 16)
      return run(cdbOf(unmap, 0, list.length), list)
    },
    close: () => session.socket.destroy(),
  }
}

/** Runs `work` on a connection to `uri`. After a restart, a peer needs a moment to serve it again. */
export async function withConnection<T>(
  site: ClockedSite,
  uri: string,
  work: (connection: Connection) => Promise<T>,
): Promise<T> {
  let connection: Connection | null = null
  await until(`a connection to ${uri}`, async () => {
    connection = await connect(site, uri)
    return connection !== null
  })
  return work(connection!).finally(() => connection!.close())
}

/** Repeats a command that ends an export, until the peer has noticed that its client has left. */
export async function whenIdle(command: () => Promise<unknown>): Promise<unknown> {
  for (const endMs = Date.now() + hangGuardMs; ; await sleep(20)) {
    try {
      return await command()
    } catch (thrown) {
      const isBusy = thrown instanceof ShoalError && thrown.code === 'busy'
      if (!isBusy || Date.now() > endMs) throw thrown
    }
  }
}

/** Runs `work` on a temporary export of a volume or a snapshot at `peer`. */
async function withExport<T>(
  site: ClockedSite,
  peer: string,
  name: string,
  work: (connection: Connection) => Promise<T>,
): Promise<T> {
  const api = site.at(peer)
  const { id, uri } = await api.call('export.create', { body: { volume: name, kind: 'nbd' } })
  const result = await withConnection(site, uri, work)
  await whenIdle(() => api.call('export.delete', { params: { id } }))
  return result
}

/** Runs `work` on the export of a volume, or else on a temporary one. */
export function withVolume<T>(
  world: World,
  volume: Volume,
  work: (connection: Connection) => Promise<T>,
): Promise<T> {
  const { site, name } = volume
  if (volume.export) return withConnection(site, volume.export.uri, work)
  return withExport(site, world.anyPeer(site), name, work)
}

/** Writes new data to a volume and to its model. By default, the range is a random one. */
export async function write(
  world: World,
  volume: Volume,
  [offset, bytes] = anyRange(world, volume, sectorBytes),
): Promise<void> {
  world.note('write', volume, `${offset}+${bytes}`)
  const data = world.newData(bytes)
  await withVolume(world, volume, connection => connection.write(offset, data))
  data.copy(volume.content, offset)
}

/** Returns the offset and the length of a random range. Both are multiples of `unitBytes`. */
export function anyRange({ dice }: World, volume: Volume, unitBytes: number): [number, number] {
  const units = volume.content.length / unitBytes
  const count = 1 + dice.below(Math.min(units, dice.pick([8192, 65_536, 262_144]) / unitBytes))
  return [dice.below(units - count + 1) * unitBytes, count * unitBytes]
}

/** Compares the snapshot `name` of a volume with `expected`. */
export async function expectSnapshot(
  world: World,
  volume: Volume,
  name: string,
  expected: Buffer,
  peer = world.anyPeer(volume.site),
): Promise<void> {
  const found = await withExport(volume.site, peer, `${volume.name}@${name}`, connection =>
    connection.read(expected.length),
  )
  expectBytes(`${titleOf(volume)}@${name}`, found, expected)
}

/** Throws with the first offset at which `found` differs. */
export function expectBytes(what: string, found: Buffer, expected: Buffer): void {
  if (found.equals(expected)) return
  assert.is(found.length, expected.length, `${what} has the wrong size`)
  const at = expected.findIndex((byte, index) => byte !== found[index])
  const sample = (bytes: Buffer) => bytes.toString('hex', at, at + 8)
  assert.unreachable(`${what} has ${sample(found)} instead of ${sample(expected)} at offset ${at}`)
}
