// Applications that attach volumes, and the part of a head that they meet during a restore: a request for a
// missing block waits, and is reported as wanted (docs/internals/backups.md, rule P1).
import type { Command } from '../../../src/data/command.ts'
import type { VolumeRecord } from '../../../src/data/state.ts'
import { hasBlock } from '../checks/fills.ts'
import type { Cluster } from '../world/cluster.ts'
import { blockBytes } from '../world/storage.ts'

/** A read, or a write of `value`. */
export interface BlockRequest {
  volume: number
  index: number
  value?: number | undefined
}

const process = '0'.repeat(32)
/** The interval at which a head repeats its report. */
const repeatMs = 500

/** Owns the requests that wait. */
export class VolumeClients {
  /** In the order of their arrival. */
  waiting: BlockRequest[] = []
  readonly #cluster: Cluster
  readonly #onWrite: (volume: number, index: number, value: number) => void
  #cancelPass: () => void = () => undefined

  constructor(cluster: Cluster, onWrite: (volume: number, index: number, value: number) => void) {
    this.#cluster = cluster
    this.#onWrite = onWrite
    cluster.observers.push(() => this.#schedule(1))
  }

  /** Attaches a volume on `peer`, by force if another has it. Returns whether the cluster has accepted that. */
  attach(volume: number, peer: number): boolean {
    const [held] = this.#record(volume)?.attachments ?? []
    if (held?.peer === peer) return true
    const options = { via: 'ublk', read_only: false, queues: 1 } as const
    const takeover = held?.generation ?? null
    if (!this.#commit({ type: 'attach', volume, peer, ...options, takeover }, peer)) return false
    this.waiting = this.waiting.filter(one => one.volume !== volume)
    const { attachments, head } = this.#record(volume)!
    const grant = { generation: attachments[0]!.generation, expected: head.epoch }
    this.#commit({ type: 'take_head', volume, peer, process, ...grant, basis: 'lease_over' }, peer)
    if (held)
      this.#commit({ type: 'detach', volume, peer: held.peer, generation: held.generation }, peer)
    return true
  }

  /** Releases the head of a volume, as a peer does that shuts down. Returns its attachment, if it could. */
  release(volume: number) {
    const { attachments: [held] = [], head } = this.#record(volume) ?? {}
    if (!held) return undefined
    const { peer } = held
    const release = {
      type: 'release_head',
      volume,
      peer,
      process,
      head_epoch: head!.epoch,
    } as const
    if (!this.#commit(release, peer)) return undefined
    this.waiting = this.waiting.filter(one => one.volume !== volume)
    return held
  }

  detach(volume: number): void {
    const { peer, generation } = this.release(volume) ?? {}
    if (peer !== undefined)
      this.#commit({ type: 'detach', volume, peer, generation: generation! }, peer)
  }

  /** Submits a request, if its volume is attached. */
  submit(request: BlockRequest): void {
    if (!this.#record(request.volume)?.attachments.length) return
    this.waiting.push(request)
    this.#schedule(1)
  }

  #schedule(ms: number): void {
    if (this.waiting.length === 0) return
    this.#cancelPass()
    this.#cancelPass = this.#cluster.world.outside.after(ms, () => {
      this.waiting = this.waiting.filter(request => !this.#isAnswered(request))
      this.#schedule(repeatMs)
    })
  }

  #isAnswered({ volume: id, index, value }: BlockRequest): boolean {
    const cluster = this.#cluster
    const volume = this.#record(id)!
    const { fill, head, attachments } = volume
    const { peer } = attachments[0]!
    if (!cluster.reaches(cluster.peer(peer))) return false
    const isDamaged = hasBlock(fill?.damaged ?? [], index)
    if (!isDamaged && fill && hasBlock(fill.missing, index)) {
      const report = { kind: 'wanted', offset: index * blockBytes, length: blockBytes } as const
      if (!hasBlock(fill.wanted, index))
        this.#commit({ type: 'report_layers', volume: id, head_epoch: head.epoch, report }, peer)
      return false
    }
    const what = value === undefined ? 'reads' : `writes ${value} to`
    cluster.world.trace('client', () => {
      return `${what} block ${index} of ${volume.name}${isDamaged ? ', which fails' : ''}`
    })
    if (isDamaged || value === undefined) return true
    cluster.storage.write(volume, index, value)
    this.#onWrite(id, index, value)
    return true
  }

  #commit(command: Command, peer: number): boolean {
    const cluster = this.#cluster
    return cluster.reaches(cluster.peer(peer)) && 'applied' in cluster.commit(command, 'client')
  }

  #record(id: number): VolumeRecord | undefined {
    return this.#cluster.state.volumes.find(one => one.id === id)
  }
}
