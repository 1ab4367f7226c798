// What all actors share: the plan, their dice, the ledger of snapshots, and the means to send a request
// and to write to a volume. A request can be done, refused, or of unknown outcome, as for a real client.

import type { Reply } from '../../../src/api/contract.ts'
import type { EndpointName } from '../../../src/api/endpoints.ts'
import { isOutage, type ShoalError } from '../../../src/common/errors.ts'
import { isActive, type VolumeRecord } from '../../../src/data/state.ts'
import { reservedVolumes } from '../../../src/state/sites.ts'
import type { Dice } from '../../helpers/dice.ts'
import { Ledger } from '../checks/ledger.ts'
import { checkNoneDangles } from '../checks/references.ts'
import { checkNoTaskOutlivesProject, checkRestoreOutcome } from '../checks/tasks.ts'
import type { Feature, Plan } from '../plan.ts'
import { type Input, send } from '../world/api.ts'
import { Cluster } from '../world/cluster.ts'
import { blockBytes, volumeBlocks } from '../world/storage.ts'
import type { World } from '../world/world.ts'

/** A step that a finding can name, and what the operator does for it. */
export type Remedy = [
  next: RegExp,
  follow: (cluster: Cluster, ...groups: string[]) => Promise<unknown>,
]

/** The operator's use of one group of features, and the promises that result from it. */
export interface Workload {
  /** Runs before any fault. */
  setUp(): Promise<void>
  /** Does what the applications and the intruder do between two rounds. */
  beginRound(): void
  /** Returns the requests from which the operator chooses. One that is listed twice is twice as likely. */
  actions(): (() => Promise<unknown>)[]
  remedies(): Remedy[]
  /** Called while the status of `cluster` is OK. */
  checkPromises(cluster: Cluster): void
  /** Uses what was promised, after the faults have ended. */
  drill?(): Promise<void>
}

/** The result of a request. With an `unknown` one, the change may or may not have been made. */
export type Answer<T> =
  | { outcome: 'done'; reply: T }
  | { outcome: 'refused' | 'unknown'; reply?: undefined; error: ShoalError }

/** `Stage.call` for one cluster. */
export type BoundCall = <K extends EndpointName>(
  name: K,
  input: Input<K>,
) => Promise<Answer<Reply<K>>>

const requestLimitMs = 3_600_000
/** A command whose reply was lost is committed within this time, or never. */
const lateCommitMs = 2_000

/** The common ground of the actors of one seed. */
export class Stage {
  readonly world: World
  readonly plan: Plan
  readonly dice: Dice
  readonly ledger: Ledger
  /** The IDs of the snapshots whose deletion an actor has requested. */
  readonly released = new Set<number>()
  #writes = 0

  constructor(world: World, plan: Plan, dice: Dice) {
    this.world = world
    this.plan = plan
    this.dice = dice
    this.ledger = new Ledger(world)
    world.trace('plan', () => JSON.stringify({ ...plan, features: [...plan.features] }))
  }

  has(feature: Feature): boolean {
    return this.plan.features.has(feature)
  }

  addCluster(name: string, servesMirrors = false): Cluster {
    const cluster = new Cluster(this.world, name, servesMirrors)
    cluster.observers.push(commit => this.ledger.follow(cluster, commit))
    cluster.observers.push(({ after }) => checkNoneDangles(this.world, after))
    cluster.observers.push(commit => checkRestoreOutcome(this.world, commit))
    cluster.observers.push(commit => checkNoTaskOutlivesProject(this.world, commit))
    return cluster
  }

  /** Sends a request to any peer whose control process runs: as the operator, or with a `token`. */
  async call<K extends EndpointName>(
    cluster: Cluster,
    name: K,
    input: Input<K> = {},
    token: string | null = null,
  ): Promise<Answer<Reply<K>>> {
    const { world } = this
    const peer = world.dice.pick(cluster.peers.filter(one => one.control))
    const actor = token === null ? 'operator' : 'tenant'
    world.trace(actor, () => `sends ${name} to ${peer?.name} ${JSON.stringify(input)}`)
    try {
      const reply = await send(world.outside, peer, { name, input, token, limitMs: requestLimitMs })
      world.trace(actor, () => `${name} is done`)
      return { outcome: 'done', reply }
    } catch (thrown) {
      const error = thrown as ShoalError
      world.trace(actor, () => `${name} fails with ${error.code}: ${error.message} (${error.why})`)
      if (!isOutage(error)) return { outcome: 'refused', error }
      await world.outside.sleep(lateCommitMs)
      return { outcome: 'unknown', error }
    }
  }

  /** Like `call`, for a request that must succeed because there is no fault. */
  async require<K extends EndpointName>(cluster: Cluster, name: K, input: Input<K>) {
    const answer = await this.call(cluster, name, input)
    if (answer.outcome === 'done') return answer.reply
    throw new Error(`${name} has failed without a fault: ${answer.error.message}`)
  }

  /** Returns the status as one of the peers reports it, or undefined if none does. */
  async status(cluster: Cluster) {
    for (const peer of cluster.peers) peer.control?.receiveGossip()
    const { reply } = await this.call(cluster, 'status.show')
    const describe = () => reply!.reasons.map(one => `; ${one.code}: ${one.message}`).join('')
    if (reply) this.world.trace('status', () => `${cluster.name}: ${reply.health}${describe()}`)
    return reply
  }

  /** Creates a volume, and fills some of it. */
  async createVolume(cluster: Cluster, name: string, labels = {}): Promise<number | undefined> {
    const body = { name, size: volumeBlocks * blockBytes, labels }
    const id = (await this.call(cluster, 'volume.create', { body })).reply?.id
    const volume = cluster.state.volumes.find(one => one.id === id)
    for (let count = 0; volume && count < volumeBlocks; count++) this.write(cluster, volume)
    return id
  }

  /** Writes or zeroes one block, if an application could attach the volume now. */
  write(cluster: Cluster, volume: VolumeRecord): void {
    const index = this.dice.below(volumeBlocks)
    const value = this.dice.chance(0.1) ? 0 : ++this.#writes
    const { state, leader } = cluster
    const isHeld = reservedVolumes(state).has(volume.id) || volume.attachments.length > 0
    if (!leader || !isActive(volume) || isHeld) return
    cluster.storage.write(volume, index, value)
    this.world.trace('client', () => {
      return `${cluster.name}/${volume.name} has ${cluster.storage.content(state, volume)}`
    })
  }

  /** Writes to most volumes. */
  writeAll(): void {
    for (const cluster of this.world.clusters)
      for (const volume of cluster.state.volumes)
        if (this.dice.chance(0.8)) this.write(cluster, volume)
  }
}
