// What the kernel and the file server of one machine do for shares: a floating address with a lifetime, a
// device, and a server process. All of it survives the control process, and none of it a loss of power.
import { pino } from 'pino'
import { ShoalError } from '../../../src/common/errors.ts'
import { invariant } from '../../../src/common/invariant.ts'
import type { ServedDevice } from '../../../src/data/protocol.ts'
import { attachmentOn, type ClusterState } from '../../../src/data/state.ts'
import { isShareSpec, type LocalService } from '../../../src/services/failover/local-services.ts'
import type { Server } from '../../../src/services/failover/servers/server.ts'
import {
  type WorkloadHost,
  WorkloadServer,
} from '../../../src/services/failover/workloads/workload-server.ts'
import { refuseUnlessOwner } from '../../../src/state/exports/workloads.ts'
import type { ControlProcess } from './control-process.ts'
import type { Peer } from './peer.ts'

const silent = pino({ level: 'silent' })

/** What a machine does for a share. The checker is notified before it happens. */
export type ShareEvent =
  { kind: 'exposes'; volume: number; untilMs: number } | { kind: 'detaches'; volume: number }

/** Owns the services and the addresses of one machine. Services are named by the IDs of their volumes. */
export class ShareHost {
  readonly observers: ((event: ShareEvent) => void)[] = []
  /** Whether its file servers exit at once. */
  isBroken = false
  readonly #peer: Peer
  readonly #records = new Map<number, LocalService>()
  readonly #addressEndsMs = new Map<number, number>()

  constructor(peer: Peer) {
    this.#peer = peer
  }

  /** Whether clients that connect to the address of a share reach this machine. */
  exposes(volume: number): boolean {
    return (this.#addressEndsMs.get(volume) ?? 0) > this.#peer.cluster.world.nowMs
  }

  losePower(): void {
    this.#records.clear()
    this.#addressEndsMs.clear()
  }

  leftovers(): LocalService[] {
    return [...this.#records.values()]
  }

  forget({ volume }: LocalService): void {
    this.#records.delete(volume)
  }

  /** Records a service, and returns its server. */
  open(process: ControlProcess, service: LocalService): Server {
    invariant(service.kind === 'workload', 'no simulated peer has an NVMe target')
    this.#records.set(service.volume, service)
    const attach = async () => {
      for (const { id } of service.spec.volumes) await this.#attach(process, id)
    }
    const host = isShareSpec(service.spec)
      ? this.#hostFor(process, service, attach)
      : this.#peer.unit.hostFor(process, attach)
    const parts = { cluster: process.port, clock: process, selfId: () => this.#peer.id }
    return new WorkloadServer({ ...service, ...parts, host, holdMs: 10_000, log: silent })
  }

  /** The server of a share runs exactly as long as the machine has its address. */
  #hostFor(
    process: ControlProcess,
    { volume, name }: LocalService,
    attach: () => Promise<void>,
  ): WorkloadHost {
    const { cluster } = this.#peer
    const { world } = cluster
    const work = (msMax: number) => {
      const ms = world.dice.below(msMax)
      world.step(ms)
      return process.sleep(ms)
    }
    const isExposed = () => this.exposes(volume)
    const expose = async (untilMs: number) => {
      this.#report({ kind: 'exposes', volume, untilMs })
      if (!isExposed()) world.trace(process.name, () => `exposes ${name}`)
      this.#addressEndsMs.set(volume, untilMs)
    }
    return {
      get state() {
        return isExposed() ? 'running' : 'stopped'
      },
      canPause: false,
      whyUnfit: async () => null,
      whyImpaired: async () => null,
      isRepairable: async () => false,
      observe: () =>
        this.isBroken ? { state: 'ended', why: 'the server has exited' } : { state: 'healthy' },
      attach,
      setUp: () => work(30 * cluster.ioMsMax),
      tearDown: () => work(10 * cluster.ioMsMax),
      start: expose,
      extend: expose,
      kill: async () => {
        if (isExposed()) world.trace(process.name, () => `withdraws ${name}`)
        this.#addressEndsMs.delete(volume)
      },
    }
  }

  /** Detaches the device of a volume, also one that is fenced. */
  async detach({ port }: ControlProcess, name: string): Promise<void> {
    const devices = await port.data.request('device.list', {})
    const device = devices.find(one => one.volume === name)
    if (!device)
      throw new ShoalError('conflict', `${name} is not attached here`, {
        data: { is_absent: true },
      })
    const { volume_id: volume, generation } = device
    this.#report({ kind: 'detaches', volume })
    await port.change(() => ({ type: 'detach', volume, peer: this.#peer.id, generation }))
  }

  /** The data process takes a volume over from a peer whose lease is over (rule F2). */
  async #attach({ port }: ControlProcess, volume: number): Promise<void> {
    const { cluster, id: peer } = this.#peer
    const state = await port.state()
    refuseUnlessOwner(state, volume, peer, { transient: true })
    const [held] = state.volumes.find(one => one.id === volume)!.attachments
    if (held?.peer === peer) return
    const takeover = held && !cluster.peer(held.peer)!.hasLease ? held.generation : null
    const options = { via: 'ublk', read_only: false, queues: 0, takeover } as const
    await port.change(() => ({ type: 'attach', volume, peer, ...options }))
  }

  #report(event: ShareEvent): void {
    for (const observer of this.observers)
      this.#peer.cluster.world.mustNotThrow(() => observer(event))
  }
}

/** Returns the devices that a peer has in `state`, the fenced ones first. */
export function devicesOf(state: ClusterState, peer: number): ServedDevice[] {
  return state.volumes.flatMap(volume => {
    const own = attachmentOn(volume, peer)
    const held = [...volume.fenced.filter(one => one.peer === peer), ...(own ? [own] : [])]
    return held.map(one => ({
      volume_id: volume.id,
      volume: volume.name,
      path: `/dev/ublkb${one.generation}`,
      kind: one === own ? own.via : 'ublk',
      exported: one === own && own.via === 'export',
      state: one === own ? 'active' : 'fenced',
      reason: null,
      head_epoch: volume.head.epoch,
      generation: one.generation,
      clients: 0,
      size_bytes: volume.size_bytes,
    }))
  })
}
