// The addon's `Transfer`, on simulated volumes. A stream is a list of records in memory, which a data
// channel carries to the other cluster one block at a time.
import { hash } from 'node:crypto'
import type { Socket } from 'node:net'
import type {
  ByteRange,
  ChannelOffer,
  StreamHeader,
  StreamSelection,
  Transfer,
  TransferExport,
} from '../../../src/native.ts'
import { peerAt } from './api.ts'
import type { ControlProcess } from './control-process.ts'
import { Connection, IoError, ioStep, isWithin, orFailure } from './exports.ts'
import { blockBytes, contentOf } from './storage.ts'

type StreamRecord = StreamHeader | [index: number, value: number] | 'end'

/** A connection between two clusters. The records that were sent before it broke still arrive. */
class Channel {
  readonly ticket: string
  readonly records: StreamRecord[] = []
  isBroken = false
  onChange: () => void = () => undefined

  constructor(ticket: string) {
    this.ticket = ticket
  }

  break(): void {
    this.isBroken = true
    this.onChange()
  }
}

/** The methods for files and images serve only the CLI, and no actor shrinks a volume. */
type JobTransfer = Omit<
  Transfer,
  | 'copyRanges'
  | 'forward'
  | 'imageDigest'
  | 'openImage'
  | 'readStart'
  | 'streamImage'
  | 'writeImage'
>

/** One comparison, digest, send or receive. */
export class SimTransfer implements JobTransfer {
  isClosed = false
  readonly #process: ControlProcess
  #channel: Channel | undefined
  #progress: [number, number] = [0, 0]
  #position = 0

  constructor(process: ControlProcess) {
    this.#process = process
  }

  changes(source: TransferExport, base: string | null, offset: number, limit: number) {
    return orFailure(async () => {
      const all = [...(await this.#open(source)).changes(base)].map(([index, value]) => ({
        offset: index * blockBytes,
        length: blockBytes,
        zero: value === 0,
      }))
      return all.filter(one => one.offset >= offset).slice(0, limit)
    })
  }

  async measure(source: TransferExport, base: string | null, start: number) {
    const ranges = await this.changes(source, base, start, Infinity)
    if ('code' in ranges) return ranges
    const zeros = ranges.filter(one => one.zero).length * blockBytes
    return { data: ranges.length * blockBytes - zeros, zeros }
  }

  digest(source: TransferExport) {
    return orFailure(async () => {
      return { sha256: hash('sha256', contentOf((await this.#open(source)).changes(null))) }
    })
  }

  readThrough(source: TransferExport, { start }: ByteRange) {
    return this.measure(source, null, start)
  }

  clear(target: TransferExport, within: ByteRange[]) {
    return orFailure(async () => {
      const connection = await this.#open(target)
      for (const index of connection.changes(null).keys())
        if (isWithin(index, within)) connection.write(index, 0)
      return { data: 0, zeros: 0 }
    })
  }

  connect(address: string, { ticket }: ChannelOffer) {
    return orFailure(async () => {
      await ioStep(this.#process, this)
      const server = peerAt(this.#process, address)?.control
      if (!server) throw new IoError(`cannot connect to ${address}`)
      const channel = this.#attach(new Channel(ticket))
      server.onExit.add(() => channel.break())
      const socket = { _handle: { fd: channel }, destroy: () => undefined } as unknown as Socket
      server.after(1, () => server.services.sites.channels.accept(socket, { cert: '', key: '' }))
      return { ticket }
    })
  }

  /** The descriptor of a simulated socket is its channel. */
  adopt(fd: number): void {
    this.#attach(fd as unknown as Channel)
  }

  async accept() {
    return { ticket: this.#channel!.ticket }
  }

  send(source: TransferExport, { from, to, origin, start, zeroesGaps }: StreamSelection) {
    return orFailure(async () => {
      const connection = await this.#open(source)
      const { size } = connection
      const changed = connection.changes(from)
      const indexes = Array.from({ length: size / blockBytes }, (_, index) => index).filter(
        index => index * blockBytes >= start && (changed.has(index) || (zeroesGaps && !from)),
      )
      const total = indexes.length * blockBytes
      await this.#put({ ...(from && { from }), to, size, ...(origin && { origin }) })
      for (const [done, index] of indexes.entries()) {
        await this.#put([index, connection.changes(from).get(index) ?? 0])
        this.#progress = [(done + 1) * blockBytes, total]
      }
      await this.#put('end')
      return { data: total, zeros: 0 }
    })
  }

  readHeader() {
    return orFailure(async () => (await this.#take()) as StreamHeader)
  }

  receive(target: TransferExport) {
    return orFailure(async () => {
      const connection = await this.#open(target)
      for (let record = await this.#take(); Array.isArray(record); record = await this.#take()) {
        connection.write(...record)
        this.#position = (record[0] + 1) * blockBytes
      }
      return { data: this.#position, zeros: 0 }
    })
  }

  position(): number {
    return this.#position
  }

  progress(): [number, number] {
    return this.#progress
  }

  close(): void {
    this.isClosed = true
    this.#channel?.break()
  }

  #attach(channel: Channel): Channel {
    this.#channel = channel
    this.#process.onExit.add(() => channel.break())
    return channel
  }

  async #open(exported: TransferExport): Promise<Connection> {
    await ioStep(this.#process, this)
    return new Connection(this.#process, exported)
  }

  async #put(record: StreamRecord): Promise<void> {
    const channel = this.#channel!
    await ioStep(this.#process, this)
    const { isLinkUp, streamResetRate, dice } = this.#process.peer.cluster.world
    if (!isLinkUp || (streamResetRate > 0 && dice.chance(streamResetRate))) channel.break()
    if (channel.isBroken) throw new IoError('the connection was reset')
    channel.records.push(record)
    channel.onChange()
  }

  async #take(): Promise<StreamRecord> {
    const channel = this.#channel!
    while (channel.records.length === 0 && !channel.isBroken)
      await new Promise<void>(resolve => {
        channel.onChange = () => this.#process.after(0, resolve)
      })
    await ioStep(this.#process, this)
    const record = channel.records.shift()
    if (!record) throw new IoError('the stream has ended early')
    return record
  }
}
