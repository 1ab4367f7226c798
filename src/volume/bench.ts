// How fast a volume is: the peer that has it makes up requests itself.
import { ShoalError } from '../common/errors.ts'
import { isWriting, type Pattern } from '../common/io-pattern.ts'
import type { DataClient } from '../data/client.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { BenchResult, DataMethods } from '../data/protocol.ts'
import { type ClusterState, peerName, type VolumeRecord } from '../data/state.ts'
import { findVolume } from './volumes.ts'

export interface BenchRequest {
  rw: Pattern
  /** Bytes of a request. */
  block_size: number
  /** Requests in flight. */
  depth: number
  seconds: number
}

export interface BenchView {
  requests: number
  seconds: number
  requests_per_second: number
  bytes_per_second: number
  /** Microseconds, as long as so many percent of the requests took at most. */
  p50_us: number
  p99_us: number
  p999_us: number
  max_us: number
}

export class Bench {
  readonly #cluster: ClusterPort
  readonly #selfId: () => number | null
  readonly #connect: () => Promise<DataClient>

  /** `connect`: to the data process of this peer, anew each time. */
  constructor(
    cluster: ClusterPort,
    selfId: () => number | null,
    connect: () => Promise<DataClient>,
  ) {
    this.#cluster = cluster
    this.#selfId = selfId
    this.#connect = connect
  }

  async run(name: string, request: BenchRequest, signal: AbortSignal): Promise<BenchView> {
    const writes = isWriting(request.rw)
    const state = await this.#cluster.state()
    refuseUnserved(state, findVolume(state, name), this.#selfId(), writes)
    const load = {
      volume: name,
      writes,
      random: request.rw.startsWith('rand'),
      block_bytes: request.block_size,
      depth: request.depth,
      seconds: request.seconds,
    }
    const { requests, elapsed_us, ...latencies } = await this.#measure(load, signal)
    const seconds = elapsed_us / 1e6
    const requests_per_second = requests / seconds
    const bytes_per_second = requests_per_second * request.block_size
    return { requests, seconds, requests_per_second, bytes_per_second, ...latencies }
  }

  /** On a connection of its own: the data process ends a load whose connection ends. */
  async #measure(
    load: DataMethods['volume.bench']['params'],
    signal: AbortSignal,
  ): Promise<BenchResult> {
    const data = await this.#connect()
    const leave = () => data.close()
    signal.addEventListener('abort', leave)
    if (signal.aborted) leave()
    return data.request('volume.bench', load).finally(leave)
  }
}

function refuseUnserved(
  state: ClusterState,
  volume: VolumeRecord,
  self: number | null,
  writes: boolean,
): void {
  const { name, attachment } = volume
  if (!attachment) {
    throw new ShoalError('conflict', `no peer serves ${name}`, {
      why: 'what is measured is the way from the peer that has the volume to its copies',
      next: `shoal export create ${name}`,
    })
  }
  if (attachment.peer !== self) {
    const holder = peerName(state, attachment.peer)
    throw new ShoalError('conflict', `${name} is served by ${holder}`, {
      next: `on ${holder}: shoal bench ${name}`,
      data: { holder },
    })
  }
  if (writes && attachment.via !== 'export') {
    throw new ShoalError('busy', `${name} is a block device here, and may be in use`, {
      next: `shoal detach ${name}, then shoal export create ${name}`,
    })
  }
}
