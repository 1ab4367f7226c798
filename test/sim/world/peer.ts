// One machine of a cluster: its wall clock, its network, its data process and its control process. The
// faults start and stop those parts.
import { type Cluster, leaseMs } from './cluster.ts'
import { ControlProcess } from './control-process.ts'
import { DataProcess } from './data-process.ts'
import { ShareHost } from './share-host.ts'
import { UnitHost } from './unit-host.ts'

/** A simulated server. */
export class Peer {
  readonly cluster: Cluster
  readonly id: number
  readonly name: string
  readonly data: DataProcess
  readonly shares = new ShareHost(this)
  readonly unit = new UnitHost(this)
  /** Null while the control process does not run. */
  control: ControlProcess | null = null
  isPowered = true
  /** Whether it is cut off from the other peers of its cluster. */
  isIsolated = false
  /** Whether its gossip reaches no other peer. */
  isMuted = false
  #clockErrorMs = 0
  /** The true time at which it last stopped renewing its lease. */
  #lostMs = 0

  constructor(cluster: Cluster, id: number) {
    this.cluster = cluster
    this.id = id
    this.name = `${cluster.name}${id}`
    this.data = new DataProcess(this)
  }

  get isConnected(): boolean {
    return this.isPowered && !this.isIsolated
  }

  /** Whether the leader still counts its lease as running. */
  get hasLease(): boolean {
    return this.isConnected || this.cluster.world.nowMs < this.#lostMs + leaseMs
  }

  wallMs(): number {
    return this.cluster.world.nowMs + this.#clockErrorMs
  }

  /** Sets the wall clock to the true time plus `errorMs`. The caller then reviews the cluster time. */
  setClock(errorMs: number): void {
    this.#clockErrorMs = errorMs
  }

  /** Starts the control process, unless it runs or the machine is off. */
  start(): void {
    if (!this.isPowered || this.control) return
    this.control = new ControlProcess(this)
    for (const peer of this.cluster.peers) peer.notify()
  }

  /** Kills the control process. The data process continues. */
  kill(): void {
    this.control?.kill()
    this.control = null
    this.cluster.world.outside.after(leaseMs, () => {
      for (const peer of this.cluster.peers) peer.notify()
      // A leader without heartbeats from its control process steps down.
      if (this.cluster.leader === this && !this.control) this.cluster.elect()
    })
  }

  setPowered(isPowered: boolean): void {
    if (isPowered === this.isPowered) return
    if (this.isConnected) this.#lostMs = this.cluster.world.nowMs
    this.isPowered = isPowered
    this.shares.losePower()
    this.unit.losePower()
    if (isPowered) this.start()
    else this.kill()
    this.cluster.reviewMembers()
  }

  setMuted(isMuted: boolean): void {
    this.isMuted = isMuted
    for (const peer of this.cluster.peers) peer.notify()
  }

  setIsolated(isIsolated: boolean): void {
    if (isIsolated === this.isIsolated) return
    if (this.isConnected) this.#lostMs = this.cluster.world.nowMs
    this.isIsolated = isIsolated
    this.cluster.reviewMembers()
  }

  /** Passes a change of the state, the leader or the presences on to the control process. */
  notify(): void {
    this.control?.notify()
  }
}
