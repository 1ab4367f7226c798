// One peer of the gossip simulator. It runs the product's `ClusterGossip` in a simulated process, publishes
// digests as the daemon does, and records what gossip delivers.
import { hash } from 'node:crypto'
import { type DiskHealth, unknownHealth } from '../../../src/common/disk-health.ts'
import type { Log } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { ClusterGossip } from '../../../src/gossip/cluster-gossip.ts'
import type { Presence } from '../../../src/gossip/membership/failure-detector.ts'
import type { Identity } from '../../../src/gossip/membership/identity.ts'
import { publicKeyOfSeed } from '../../../src/gossip/membership/keys.ts'
import type { Member } from '../../../src/gossip/membership/member-table.ts'
import { digestIntervalMs, type GossipTimes } from '../../../src/gossip/membership/timing.ts'
import type { DigestBody } from '../../../src/gossip/records/types.ts'
import { Machine, MachineProcess } from './network.ts'
import type { World } from './world.ts'

/** The defaults of the settings. */
export const times: GossipTimes = { digestMs: 10_000, syncMs: 30_000, downAfterMs: 20_000 }

/** The ID of every simulated cluster. */
export const clusterId = 'c0'.repeat(16)

const port = 7441
const disksPerPeer = 4
const goldenRatio = (1 + Math.sqrt(5)) / 2
const health: DiskHealth = { ...unknownHealth, verdict: 'ok' }

/** A member of the simulated cluster. */
export class SimPeer {
  readonly id: number
  readonly machine: Machine
  readonly member: Member
  /** The class that its next start runs, which may be that of another release. */
  program = ClusterGossip
  /** Whether it publishes digests. The daemon does not while its data process is down. */
  publishesDigests = true
  /** The deltas and the events that have arrived, by their text. */
  readonly received = new Set<string>()
  /** The `sent_at_ms` of the newest digest of each peer, including its own. */
  readonly digests = new Map<number, number>()
  /** The number of invalid records that it has had to verify. */
  invalidRecords = 0
  readonly #world: World
  readonly #identity: Identity
  #running: { process: MachineProcess; gossip: ClusterGossip } | undefined

  constructor(world: World, id: number) {
    this.#world = world
    this.id = id
    this.machine = new Machine(`10.0.${id >> 8}.${id & 255}`)
    const seed = hash('sha256', `peer ${id}`, 'buffer')
    this.#identity = { seed, publicKey: publicKeyOfSeed(seed) }
    const publicKey = Buffer.from(this.#identity.publicKey).toString('hex')
    this.member = { peer: id, publicKey, addresses: [`${this.machine.address}:${port}`] }
  }

  get isRunning(): boolean {
    return this.#running !== undefined
  }

  get process(): MachineProcess {
    return this.#running!.process
  }

  /** Runs `work` in the peer's process. */
  run<T>(work: (gossip: ClusterGossip) => T): T {
    const { process, gossip } = this.#running!
    return process.run(() => work(gossip))
  }

  /** Returns the members that have this presence here. */
  seenAs(isWanted: (presence: Presence) => boolean): number[] {
    return this.run(gossip => gossip.peers())
      .filter(one => isWanted(one.presence))
      .map(one => one.peer)
  }

  async start(): Promise<void> {
    const world = this.#world
    const random = seededRandom(world.random.fraction() * 2 ** 32)
    const process = new MachineProcess(world.network, this.machine, random)
    this.machine.hasPower = true
    this.digests.clear()
    this.#running = { process, gossip: process.run(() => this.#create(process)) }
    this.updateMembers()
    await this.run(gossip => gossip.start())
    this.publishDigest()
    // Peers that have run for long publish at unrelated times. These are spread evenly, so that a minute
    // has its share of the digests even if their interval is half an hour.
    let dueMs = world.nowMs + ((this.id * goldenRatio) % 1) * this.#digestIntervalMs()
    const feed = () => {
      dueMs = Math.min(dueMs, world.nowMs + this.#digestIntervalMs())
      if (world.nowMs >= dueMs) {
        dueMs = Infinity
        if (this.publishesDigests) this.publishDigest()
      }
      process.after(1_000, feed)
    }
    feed()
  }

  updateMembers(): void {
    const { members, hasOldPeers } = this.#world
    this.run(gossip => gossip.update(members, hasOldPeers))
  }

  publishDigest(): void {
    const digest = digestOf(this.id, this.#world.nowMs)
    this.digests.set(this.id, digest.sent_at_ms)
    this.run(gossip => gossip.publishDigest(digest))
  }

  publishEvent(message: string): void {
    const event = { time_ms: this.#world.nowMs, code: 'test', subject: 'peer', message }
    this.run(gossip => gossip.publishEvent({ kind: 'event', severity: 'info', ...event }))
  }

  /** Ends the process. After a loss of power, the machine does not reset its connections. */
  async stop(how: 'shutdown' | 'crash' | 'power'): Promise<void> {
    const { process, gossip } = this.#running!
    this.#running = undefined
    if (how === 'shutdown') await process.run(() => gossip.stop())
    if (how === 'power') this.machine.hasPower = false
    process.kill()
  }

  #digestIntervalMs(): number {
    const { members, hasOldPeers } = this.#world
    return digestIntervalMs(members.length, times.digestMs, hasOldPeers)
  }

  #create(process: MachineProcess): ClusterGossip {
    const log = this.#log()
    return new this.program({
      identity: this.#identity,
      clusterId,
      self: this.id,
      listen: `/ip4/0.0.0.0/tcp/${port}`,
      version: '3.1.0',
      times,
      clock: {
        nowMs: () => process.nowMs(),
        monotonicMs: () => process.monotonicMs(),
        after: (ms, call) => process.after(ms, call),
      },
      random: process.random,
      log,
      loops: new Loops(process, log),
      onDigest: (peer, digest) => this.digests.set(peer, digest.sent_at_ms),
      onDelta: async bytes => {
        this.received.add(Buffer.from(bytes).toString())
        return 'accept'
      },
      onEvent: (_, event) => this.received.add(event.message),
      onPresence: () => this.isRunning && this.#world.onPresence(this),
      onMeasureIo: async windowMs => {
        await process.sleep(windowMs)
        return this.id
      },
    })
  }

  #log(): Log {
    const world = this.#world
    type Fields = { code?: string; err?: Error; peer?: number; reason?: string }
    const debug = ({ code, err, peer, reason }: Fields, message: string) => {
      if (code === 'bad_signature') this.invalidRecords++
      const details = [peer, reason, err?.message].filter(one => one !== undefined)
      world.trace(`p${this.id}: ${[message, ...details].join(': ')}`)
    }
    const error = ({ err }: Fields, message: string) =>
      world.fail('crash', `p${this.id} ${message}: ${err?.stack}`)
    return { debug, info: debug, warn: debug, error } as unknown as Log
  }
}

/** Returns the digest of a server with four drives that report their health. */
function digestOf(peer: number, nowMs: number): DigestBody {
  const ids = Array.from({ length: disksPerPeer }, (_, at) => disksPerPeer * peer + at)
  const figures = { size_bytes: 2 ** 42, used_bytes: 2 ** 41, free_bytes: 2 ** 40, write_us: 250 }
  return {
    kind: 'digest',
    state: 'up',
    sent_at_ms: nowMs,
    map_epoch: 1,
    load_percent: 100,
    control_version: '3.1.0',
    data_version: '3.1.0',
    disks: ids.map(id => ({ id, state: 'open', full: 'no', ...figures })),
    scrubs: [],
    health: ids.map(id => [id, health]),
  }
}
