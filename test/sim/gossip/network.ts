// The network of the gossip simulator: TCP connections between machines, in virtual time. Its sockets
// stand in for those of Node.js, so libp2p's own TCP transport runs on top of them.
import { EventEmitter } from 'node:events'
import type { Random } from '../../../src/common/random.ts'
import { Process, type Scheduler } from '../world/scheduler.ts'

/** Linux doubles the time between two retransmissions within these bounds. */
const retransmitMs = { first: 200, firstSyn: 1_000, max: 120_000 }

/** A server. It outlives the processes that run on it. */
export class Machine {
  readonly address: string
  /** The addresses of its interfaces, besides `address`. */
  furtherAddresses: string[] = []
  hasPower = true
  listener: SimServer | undefined
  readonly sockets = new Set<SimSocket>()
  /** The payload that it has sent and received. */
  bytes = 0

  constructor(address: string) {
    this.address = address
  }
}

/** A process on a machine. While it is paused, its timers and its input wait. */
export class MachineProcess extends Process {
  readonly network: Network
  readonly machine: Machine
  readonly random: Random
  /** The number of gossipsub streams that are yet to begin losing whatever is written to them. */
  streamsToMute = 0
  #resumesMs = 0

  constructor(network: Network, machine: Machine, random: Random) {
    super(network.scheduler, machine.address)
    this.network = network
    this.machine = machine
    this.random = random
    this.onExit.add(() => {
      machine.listener = undefined
      for (const socket of [...machine.sockets]) socket.resetAndDestroy()
    })
  }

  pause(ms: number): void {
    this.#resumesMs = this.scheduler.nowMs + ms
  }

  override after(ms: number, call: () => void): () => void {
    let cancel: () => void
    const fire = () => {
      const pausedMs = this.#resumesMs - this.scheduler.nowMs
      if (pausedMs > 0) cancel = super.after(pausedMs, fire)
      else call()
    }
    cancel = super.after(ms, fire)
    return () => cancel()
  }

  /** Delivers input. After a pause, Node.js runs the timers that are due before it reads a socket. */
  input(call: () => void): void {
    const waitMs = this.#resumesMs + 1 - this.scheduler.nowMs
    if (waitMs >= 0) this.after(waitMs, call)
    else if (this.isAlive) this.run(call)
  }
}

/** Decides whether the packets from one machine to another are lost. */
export type Cut = (from: Machine, to: Machine) => boolean

/** The machines, and the faults of the paths between them. */
export class Network {
  readonly scheduler: Scheduler
  /** Runs what the kernels do. */
  readonly kernel: Process
  readonly machines = new Map<string, Machine>()
  readonly cuts = new Set<Cut>()
  /** The number of connections that have been established. */
  connections = 0
  /** Called with the dialler's socket of each new connection. */
  onConnection: (socket: SimSocket) => void = () => undefined
  readonly #random: Random
  readonly #latencyMsMax: number

  constructor(scheduler: Scheduler, random: Random, latencyMsMax: number) {
    this.scheduler = scheduler
    this.kernel = new Process(scheduler, 'kernel')
    this.#random = random
    this.#latencyMsMax = latencyMsMax
  }

  passes(from: Machine, to: Machine): boolean {
    for (const cut of this.cuts) if (cut(from, to)) return false
    return from.hasPower && to.hasPower
  }

  /** Does what `net.connect` does. */
  connect(process: MachineProcess, address: string): SimSocket {
    const [from, to] = [process.machine, this.machines.get(address)!]
    const latencyMs = Math.ceil(this.#random.fraction() * this.#latencyMsMax)
    const near = new SimSocket(process, to, latencyMs)
    const attempt = (retryMs: number) => {
      if (near.destroyed) return
      if (!this.passes(from, to) || !this.passes(to, from)) {
        this.kernel.after(retryMs, () => attempt(2 * retryMs))
        return
      }
      const { listener } = to
      if (!listener) return near.fail('ECONNREFUSED')
      const far = new SimSocket(listener.process, from, latencyMs)
      near.other = far
      far.other = near
      this.connections++
      this.onConnection(near)
      listener.process.input(() => listener.emit('connection', far))
      process.input(() => near.emit('connect'))
    }
    this.kernel.after(2 * latencyMs, () => attempt(retransmitMs.firstSyn))
    return near
  }
}

/** The part of `net.Server` that libp2p uses. Each machine has one port. */
export class SimServer extends EventEmitter {
  readonly process: MachineProcess
  listening = false
  #port = 0

  constructor(process: MachineProcess) {
    super()
    this.process = process
  }

  listen({ port }: { port: number }, onListening: () => void): void {
    this.#port = port
    this.listening = true
    this.process.machine.listener = this
    this.process.after(0, () => {
      this.emit('listening')
      onListening()
    })
  }

  address() {
    return { address: '0.0.0.0', port: this.#port }
  }

  close(): void {
    this.listening = false
    this.process.machine.listener = undefined
    this.process.after(0, () => this.emit('close'))
  }
}

interface Segment {
  /** The payload, or null for the end of the stream. */
  bytes: Buffer | null
  arrivesMs: number
}

/** The part of `net.Socket` that libp2p uses. Its send buffer is unlimited. */
export class SimSocket extends EventEmitter {
  readonly remote: Machine
  readonly remotePort = 50_000
  readonly writableLength = 0
  readonly writableHighWaterMark = 65_536
  other: SimSocket | undefined
  destroyed = false
  writableEnded = false
  writableCorked = 0
  /** Called before each segment is sent. */
  onSegment: (() => void) | undefined
  /** Until this time, nothing that it sends arrives. If that is never, not even a reset does. */
  stalledUntilMs = 0
  readonly #process: MachineProcess
  readonly #latencyMs: number
  #corked: Uint8Array[] = []
  readonly #unacknowledged: Segment[] = []
  #activeMs = 0

  constructor(process: MachineProcess, remote: Machine, latencyMs: number) {
    super()
    this.#process = process
    this.remote = remote
    this.#latencyMs = latencyMs
    process.machine.sockets.add(this)
  }

  get remoteAddress(): string {
    return this.remote.address
  }

  get readable(): boolean {
    return !this.destroyed
  }

  get writable(): boolean {
    return !this.destroyed && !this.writableEnded
  }

  setTimeout(idleMs: number): void {
    const { scheduler } = this.#process
    this.#activeMs = scheduler.nowMs
    const check = () => {
      if (this.destroyed) return
      const leftMs = this.#activeMs + idleMs - scheduler.nowMs
      if (leftMs > 0) this.#process.after(leftMs, check)
      else this.emit('timeout')
    }
    check()
  }

  cork(): void {
    this.writableCorked++
  }

  uncork(): void {
    if (this.writableCorked > 0 && --this.writableCorked === 0) this.#flush()
  }

  write(bytes: Uint8Array): boolean {
    this.#corked.push(bytes)
    if (this.writableCorked === 0) this.#flush()
    return true
  }

  /** The senders are never held up, so these only satisfy the interface. */
  pause(): void {}
  resume(): void {}

  destroySoon(): void {
    this.#flush()
    this.destroy()
  }

  /** Closes the socket. The kernel still delivers what was written, and then the end of the stream. */
  destroy(): void {
    if (this.destroyed) return
    if (this.other) this.#send(null)
    this.#close()
  }

  /** Closes the socket with a reset. It is sent only once, so the other side may never learn of it. */
  resetAndDestroy(): void {
    if (this.destroyed) return
    this.#unacknowledged.length = 0
    this.#close()
    this.#sendReset()
  }

  /** Closes the socket with an error, as after a reset. */
  fail(code: string): void {
    this.#unacknowledged.length = 0
    if (this.destroyed) return
    this.#close(Object.assign(new Error(code), { code }))
  }

  #close(error?: Error): void {
    this.destroyed = true
    this.#process.machine.sockets.delete(this)
    this.#process.after(0, () => {
      if (error && this.listenerCount('error') > 0) this.emit('error', error)
      this.emit('close', error !== undefined)
    })
  }

  #sendReset(): void {
    const { network, machine } = this.#process
    if (!network.passes(machine, this.remote) || this.stalledUntilMs === Infinity) return
    network.kernel.after(this.#latencyMs, () => this.other?.fail('ECONNRESET'))
  }

  #flush(): void {
    if (this.#corked.length > 0 && !this.destroyed) this.#send(Buffer.concat(this.#corked))
    this.#corked = []
  }

  #send(bytes: Buffer | null): void {
    const { scheduler, network, machine } = this.#process
    this.onSegment?.()
    this.#activeMs = scheduler.nowMs
    machine.bytes += bytes?.length ?? 0
    const arrivesMs = scheduler.nowMs + this.#latencyMs
    if (this.#unacknowledged.push({ bytes, arrivesMs }) > 1) return
    network.kernel.after(this.#latencyMs, () => this.#transmit(retransmitMs.first))
  }

  #transmit(retryMs: number): void {
    const { scheduler, network, machine } = this.#process
    const queue = this.#unacknowledged
    if (queue.length === 0) return
    if (!network.passes(machine, this.remote) || scheduler.nowMs < this.stalledUntilMs) {
      network.kernel.after(retryMs, () => this.#transmit(Math.min(2 * retryMs, retransmitMs.max)))
      return
    }
    const arrived = queue.filter(segment => segment.arrivesMs <= scheduler.nowMs)
    queue.splice(0, arrived.length)
    const waitMs = (queue[0]?.arrivesMs ?? Infinity) - scheduler.nowMs
    if (waitMs < Infinity) network.kernel.after(waitMs, () => this.#transmit(retransmitMs.first))
    this.other!.#receive(arrived)
  }

  #receive(segments: readonly Segment[]): void {
    const bytes = Buffer.concat(segments.flatMap(segment => segment.bytes ?? []))
    if (this.destroyed) {
      if (bytes.length > 0) this.#sendReset()
      return
    }
    this.#process.machine.bytes += bytes.length
    if (bytes.length > 0)
      this.#process.input(() => {
        this.#activeMs = this.#process.scheduler.nowMs
        if (!this.destroyed) this.emit('data', bytes)
      })
    if (segments.at(-1)?.bytes !== null) return
    this.#process.after(0, () => {
      this.emit('end')
      this.destroy()
    })
  }
}
