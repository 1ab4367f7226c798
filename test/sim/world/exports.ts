// The NBD exports through which transfers read and write volumes. A connection belongs to one export
// record or to one attempt of a restore, so a fence or a rollback in the cluster state ends it, as it does
// in the data process.
import type { ErrorCode } from '../../../src/common/errors.ts'
import { attachmentOn, type VolumeRecord } from '../../../src/data/state.ts'
import type { ByteRange, TransferExport } from '../../../src/native.ts'
import type { ControlProcess } from './control-process.ts'
import type { Peer } from './peer.ts'
import { type Blocks, blockBytes } from './storage.ts'

/** What a method of the addon returns instead of throwing. */
export interface Failure {
  code: ErrorCode
  message: string
}

/** An error of a stream or an export. */
export class IoError extends Error {}

/** Runs `work`, and returns an `IoError` as the addon does. */
export function orFailure<T>(work: () => Promise<T>): Promise<T | Failure> {
  return work().catch(thrown => {
    if (thrown instanceof IoError) return { code: 'io', message: thrown.message }
    throw thrown
  })
}

/** Runs `work` with a socket that leads to the exports of the peer `name`. That is its name. */
export function throughTunnel<T>(_: unknown, name: string, work: (socket: string) => Promise<T>) {
  return work(name)
}

/** A connection to an export. All its methods throw `IoError` once that has ended. */
export class Connection {
  readonly #process: ControlProcess
  readonly #export: number | undefined
  /** The ID of the volume and the attempt, for the export of a restore. */
  readonly #fill: [volume: number, transfer: string] | undefined
  /** The peer of the export. Only a restore uses that of another. */
  readonly #host: Peer

  constructor(process: ControlProcess, { name, socket }: TransferExport) {
    this.#process = process
    const { state, peers } = process.peer.cluster
    this.#host = peers.find(one => one.name === socket) ?? process.peer
    const [, filled, transfer] = /^restore\/(\d+)\/(\w+)$/.exec(name) ?? []
    if (transfer) {
      this.#fill = [Number(filled), transfer]
      return
    }
    const id = Number(name.split('~').at(-1))
    const served = name.includes('@')
      ? state.readers.filter(one => one.parent?.snapshot === id).map(one => one.id)
      : [id]
    const record = state.exports.find(
      one => one.peer === process.peer.id && served.includes(one.volume),
    )
    if (!record) throw new IoError(`there is no export ${name}`)
    this.#export = record.id
  }

  get size(): number {
    return this.#source().size
  }

  /** Returns the blocks that have changed since the snapshot `base`, or else all, in ascending order. */
  changes(base: string | null | undefined): Blocks {
    const { state, storage } = this.#process.peer.cluster
    const { volume, layer } = this.#source()
    if (base === '@origin') {
      if (!volume.parent) throw new IoError('the volume is no clone')
      const own = storage.read(state, { ...volume, parent: null }, layer)
      return new Map([...own].sort(([a], [b]) => a - b))
    }
    const since = volume.tree.snapshots.find(one => one.name === base && one.state === 'sealed')
    if (base && !since) throw new IoError(`there is no snapshot ${base}`)
    const blocks = [...storage.read(state, volume, layer, since?.layer)]
    return new Map(blocks.filter(([, value]) => since || value !== 0).sort(([a], [b]) => a - b))
  }

  write(index: number, value: number): void {
    const volume = this.#volume()
    if (volume.reader !== null) throw new IoError('the export is read-only')
    const missing = volume.fill?.missing.map(([start, length]) => ({ start, end: start + length }))
    if (isWithin(index, missing ?? []) !== (this.#fill !== undefined))
      throw new IoError('the range belongs to the other side of a restore')
    this.#process.peer.cluster.storage.write(volume, index, value)
  }

  #source() {
    const own = this.#volume()
    if (own.reader === null) return { volume: own, layer: own.tree.top, size: own.size_bytes }
    const { volumes } = this.#process.peer.cluster.state
    const volume = volumes.find(one => one.id === own.parent!.volume)!
    const snapshot = volume.tree.snapshots.find(one => one.id === own.parent!.snapshot)!
    return { volume, layer: snapshot.layer, size: snapshot.size_bytes }
  }

  #volume(): VolumeRecord {
    const { peer } = this.#process
    const { exports, volumes, readers } = peer.cluster.state
    const [id, transfer] = this.#fill ?? [exports.find(one => one.id === this.#export)?.volume]
    const volume = [...volumes, ...readers].find(one => one.id === id)
    if (!volume || (transfer && transfer !== volume.fill?.writer?.transfer))
      throw new IoError('the export has ended')
    const { id: host } = this.#host
    if (transfer && volume.job !== host && !attachmentOn(volume, host))
      throw new IoError('the head is on another peer')
    if (!peer.cluster.reaches(peer) || !peer.cluster.reaches(this.#host))
      throw new IoError('the volume cannot reach its replicas')
    const owner = volumes.find(one => one.id === (volume.parent?.volume ?? volume.id))!
    if (peer.cluster.hasLostRanges(owner) || peer.cluster.isCorrupt(volume))
      throw new IoError('the volume has lost blocks')
    return volume
  }
}

/** Returns whether one of `ranges` has the block with this index. */
export function isWithin(index: number, ranges: readonly ByteRange[]): boolean {
  return ranges.some(({ start, end }) => start <= index * blockBytes && index * blockBytes < end)
}

/** Waits for one piece of I/O of `resource`. @throws IoError if that has been closed. */
export async function ioStep(process: ControlProcess, resource: { isClosed: boolean }) {
  const { world } = process.peer.cluster
  const ms = world.dice.below(process.peer.cluster.ioMsMax + 1)
  world.step(ms)
  await process.sleep(ms)
  if (resource.isClosed) throw new IoError('the transfer was cancelled')
}
