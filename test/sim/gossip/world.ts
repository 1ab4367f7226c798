// The simulated cluster of one run of the gossip simulator: its peers, their network and the virtual time.
// It ends the run at the first violation.
import { activateMutant, type Mutant } from '../../../src/common/mutants.ts'
import { type Random, seededRandom } from '../../../src/common/random.ts'
import type { ClusterGossip } from '../../../src/gossip/cluster-gossip.ts'
import type { Member } from '../../../src/gossip/membership/member-table.ts'
import { Scheduler } from '../world/scheduler.ts'
import { Network } from './network.ts'
import { SimPeer } from './peer.ts'
import { installSandbox } from './sandbox.ts'

const startMs = Date.UTC(2027, 0, 1)
const latencyMsMax = 20

/** The parameters of a run. */
export interface Options {
  seed: number
  mutant?: Mutant | undefined
  /** The class of release 3.0. If it is given, about half of the peers start with it. */
  oldProgram?: typeof ClusterGossip | undefined
  /** Receives the lines of the trace. */
  trace?: ((line: string) => void) | undefined
}

/** A rule that a run has broken. */
export interface Violation {
  check: string
  message: string
}

/** Permits a peer to call another one down, because a fault has separated them. */
export interface Excuse {
  covers: (observer: SimPeer, subject: SimPeer) => boolean
  untilMs: number
}

/** Owns the peers and the network of a run. */
export class World {
  readonly random: Random
  readonly network: Network
  /** The members, whether or not they run. */
  peers: SimPeer[] = []
  members: Member[] = []
  hasOldPeers: boolean
  readonly excuses: Excuse[] = []
  violation: Violation | undefined
  readonly #options: Options
  readonly #scheduler = new Scheduler(startMs)
  #lastId = 0

  constructor(options: Options) {
    this.#options = options
    this.random = seededRandom(options.seed)
    this.network = new Network(this.#scheduler, this.random, latencyMsMax)
    this.hasOldPeers = options.oldProgram !== undefined
  }

  get nowMs(): number {
    return this.#scheduler.nowMs
  }

  get running(): SimPeer[] {
    return this.peers.filter(peer => peer.isRunning)
  }

  /** Runs `script` in virtual time, and returns the first violation, if any. */
  async run(script: (world: World) => Promise<void>): Promise<Violation | undefined> {
    installSandbox()
    activateMutant(this.#options.mutant ?? null)
    const onThrow = (thrown: unknown) => this.fail('crash', `${(thrown as Error)?.stack ?? thrown}`)
    process.on('unhandledRejection', onThrow)
    this.network.kernel.after(0, () => script(this).then(() => this.#scheduler.stop(), onThrow))
    await this.#scheduler.run(onThrow)
    process.off('unhandledRejection', onThrow)
    activateMutant(null)
    return this.violation
  }

  sleep(ms: number): Promise<void> {
    return this.network.kernel.sleep(ms)
  }

  /** Returns a random integer from `min` to `max`. */
  between(min: number, max: number): number {
    return min + Math.floor(this.random.fraction() * (max - min + 1))
  }

  /** Returns `count` random elements, or all if there are fewer. */
  sample<T>(all: readonly T[], count: number): T[] {
    const left = [...all]
    const length = Math.min(count, left.length)
    return Array.from({ length }, () => left.splice(this.between(0, left.length - 1), 1)[0]!)
  }

  /** Makes `count` new peers members, without starting them. */
  add(count: number): SimPeer[] {
    const added = Array.from({ length: count }, () => new SimPeer(this, ++this.#lastId))
    const { oldProgram } = this.#options
    for (const peer of added) {
      this.network.machines.set(peer.machine.address, peer.machine)
      if (oldProgram && this.hasOldPeers && this.between(0, 1) === 0) peer.program = oldProgram
    }
    this.setMembers([...this.peers, ...added])
    return added
  }

  /** Changes the members, and informs those that run. */
  setMembers(peers: SimPeer[]): void {
    this.peers = peers
    this.members = peers.map(peer => peer.member)
    for (const peer of this.running) peer.updateMembers()
  }

  /** Starts peers in a random order, within two seconds. */
  async start(peers: readonly SimPeer[]): Promise<void> {
    const started = peers.map(async peer => {
      await this.sleep(this.between(0, 2_000))
      await peer.start()
    })
    await Promise.all(started)
  }

  /** Checks that `observer` calls no running peer down, unless a fault excuses it. */
  onPresence(observer: SimPeer): void {
    const down = new Set(observer.seenAs(presence => presence === 'down'))
    if (down.size === 0) return
    const excuses = this.excuses.filter(excuse => this.nowMs < excuse.untilMs)
    for (const subject of this.running)
      if (down.has(subject.id) && !excuses.some(excuse => excuse.covers(observer, subject)))
        this.fail('false-down', `p${observer.id} calls the running p${subject.id} down`)
  }

  trace(text: string): void {
    this.#options.trace?.(`${((this.nowMs - startMs) / 1_000).toFixed(3).padStart(9)} ${text}`)
  }

  /** Ends the run. The script stops at its next `await`. */
  fail(check: string, message: string): void {
    if (this.violation) return
    this.violation = { check, message }
    this.trace(`FAILED: ${check}: ${message}`)
    this.#scheduler.stop()
  }
}
