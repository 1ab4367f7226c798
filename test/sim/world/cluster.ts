// One cluster of three voters. Consensus is a model: there is one committed state, and a leader while two
// connected peers are running. Each peer applies that state with a delay. The Rust simulator covers Raft.
import type { Command, Outcome } from '../../../src/data/command.ts'
import type { ClusterState, LossRecord, VolumeRecord } from '../../../src/data/state.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { ClusterTime } from './cluster-time.ts'
import { Heads } from './heads.ts'
import { Peer } from './peer.ts'
import { authorityKey } from './sandbox.ts'
import { StateMachine } from './state-machine.ts'
import { Storage } from './storage.ts'
import type { World } from './world.ts'

/** A change of the committed state. */
export interface Commit {
  /** Its commands. A batch is unpacked, so that no checker overlooks a command inside one. */
  commands: Command[]
  before: ClusterState
  after: ClusterState
}

/** The default of `data.lease`. */
export const leaseMs = 2_000

/** Owns the committed state of one cluster, its peers and the content of its volumes. */
export class Cluster {
  readonly world: World
  readonly name: string
  readonly peers: Peer[]
  readonly time: ClusterTime
  readonly storage = new Storage()
  /** Each is called after every command that the state machine accepts. */
  readonly observers: ((commit: Commit) => void)[] = []
  state: ClusterState
  leader: Peer | null
  /** The share of the proposals whose outcome the proposer does not learn. */
  lossRate = 0
  /** The longest time after which a connected peer applies a commit. */
  lagMsMax = 4
  /** The longest time that a transfer takes for one block. */
  ioMsMax = 10
  readonly #machine = new StateMachine()
  readonly heads = new Heads(this)
  readonly #outcomes = new Map<string, Outcome>()
  #cancelElection: () => void = () => undefined

  /** A cluster that `servesMirrors` has the records of a remote API. */
  constructor(world: World, name: string, servesMirrors: boolean) {
    this.world = world
    this.name = name
    world.clusters.push(this)
    this.state = foundingState(name, world.clusters.length, world.nowMs, servesMirrors)
    this.time = new ClusterTime(this)
    this.peers = this.state.peers.map(one => new Peer(this, one.id))
    this.leader = world.dice.pick(this.peers)
    for (const peer of this.peers) peer.start()
  }

  /** Applies a command, unless one with the same `proposalId` has been applied. */
  commit(command: Command, proposer: string, proposalId?: string): Outcome {
    const known = proposalId === undefined ? undefined : this.#outcomes.get(proposalId)
    if (known) return known
    const before = this.state
    const [after, outcome] = this.world.mustNotThrow(() =>
      this.#machine.apply(before, command, this.time.nowMs),
    )
    if (proposalId !== undefined) this.#outcomes.set(proposalId, outcome)
    const verdict = 'rejected' in outcome ? `REJECTED (${outcome.rejected.message})` : 'commits'
    this.world.trace(proposer, () => `${verdict} ${JSON.stringify(command)}`)
    this.world.step()
    this.#publish(after)
    if ('applied' in outcome) this.world.mustNotThrow(() => this.#follow(command, before, after))
    return outcome
  }

  /** Does what an idle leader does every ten minutes. */
  commitTime(): void {
    const { index, time_ms } = this.state
    if (!this.leader) return
    this.#publish({ ...this.state, index: index + 1, time_ms: Math.max(time_ms, this.time.nowMs) })
  }

  /** Records that ranges of a volume were given up. Its I/O fails until the operator clears them. */
  abandonRanges({ policy, lineage, size_bytes }: VolumeRecord): void {
    const { index, losses } = this.state
    const loss: LossRecord = { policy, pgs: [0], lineages: [[lineage, size_bytes]] }
    this.#publish({ ...this.state, index: index + 1, losses: [...losses, loss] })
  }

  /** Whether a test has made the snapshot that `reader` serves unreadable. */
  isCorrupt: (reader: VolumeRecord) => boolean = () => false

  hasLostRanges(volume: VolumeRecord): boolean {
    return this.state.losses.some(loss => loss.lineages.some(([one]) => one === volume.lineage))
  }

  /** Whether `peer` runs and reaches a leader. */
  reaches(peer: Peer | undefined): boolean {
    return this.leader !== null && peer?.isConnected === true
  }

  peer(id: number | null): Peer | undefined {
    return this.peers.find(one => one.id === id)
  }

  /** Call it when a peer has started, stopped, or lost or regained its network. */
  reviewMembers(): void {
    const hasQuorum = this.peers.filter(one => one.isConnected).length >= 2
    if (!hasQuorum || !this.leader?.isConnected) this.elect()
    else this.#announce()
    // The sessions and the presences change once a lease has passed.
    this.world.outside.after(leaseMs, () => this.#announce())
    this.world.step(leaseMs)
  }

  /** Makes the leader step down. A connected peer wins the election, if a majority is connected. */
  elect(): void {
    const { world } = this
    this.time.pause()
    this.leader = null
    this.#announce()
    this.#cancelElection()
    const electionMs = world.dice.between(200, 1_500)
    world.step(electionMs)
    this.#cancelElection = world.outside.after(electionMs, () => {
      const connected = this.peers.filter(one => one.isConnected)
      if (connected.length < 2) return
      this.leader = world.dice.pick(connected)
      world.trace(this.leader.name, () => 'is the leader')
      this.time.resume()
      this.#announce()
      // A leader without heartbeats from its control process steps down.
      this.#cancelElection = world.outside.after(leaseMs, () => {
        if (!this.leader?.control && this.peers.some(one => one.isConnected && one.control))
          this.elect()
      })
    })
  }

  #announce(): void {
    for (const peer of this.peers) {
      if (this.reaches(peer)) peer.data.receive(this.state)
      peer.notify()
    }
    this.time.review()
    this.heads.wake()
  }

  #publish(state: ClusterState): void {
    this.state = state
    const { outside, dice } = this.world
    for (const peer of this.peers.filter(one => one.isConnected)) {
      const lagMs = peer === this.leader ? 0 : dice.below(this.lagMsMax + 1)
      outside.after(lagMs, () => peer.isConnected && peer.data.receive(state))
    }
  }

  #follow(command: Command, before: ClusterState, after: ClusterState): void {
    const isBatch = command.type === 'batch'
    const commit = { commands: isBatch ? command.commands : [command], before, after }
    const counts = this.world.commands
    for (const { type } of isBatch ? [command, ...commit.commands] : [command])
      counts.set(type, (counts.get(type) ?? 0) + 1)
    this.storage.follow(commit)
    for (const one of commit.commands)
      if (one.type === 'step_time') this.time.step(one.kind, one.by_ms)
    for (const observer of this.observers) observer(commit)
    this.heads.wake()
  }
}

/** Returns the volumes whose restores a commit has completed, with the ranges that each lacks. */
export function completedRestores({ commands, before }: Commit) {
  return commands.flatMap(one => {
    if (one.type !== 'change_restore') return []
    const { volume: id, change } = one
    if (change.step === 'finish')
      return { id, missing: before.sites.restores.find(job => job.volume === id)!.missing }
    return change.step === 'advance' && change.is_done ? { id, missing: change.missing } : []
  })
}

function foundingState(name: string, number: number, nowMs: number, servesMirrors: boolean) {
  const state = threePeers()
  Object.assign(state, { name, time_ms: nowMs, authority_key: authorityKey })
  state.cluster_id = `${number}`.repeat(32)
  for (const peer of state.peers)
    Object.assign(peer, { name: `${name}${peer.id}`, joined_ms: nowMs })
  for (const policy of state.policies)
    Object.assign(policy, { pg_count: 1, pgs: policy.pgs.slice(0, 1) })
  if (!servesMirrors) return state
  state.api_ca = 'ca'
  state.api_endpoints = state.peers.map(({ id, name }) => ({
    peer: id,
    request: { addresses: [], hosts: [name], public_key: '' },
    certificate: null,
  }))
  return state
}
