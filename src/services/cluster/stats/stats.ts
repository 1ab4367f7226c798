// Measures the I/O of the whole cluster on request. Every peer reads its counters at the start and at
// the end of the same interval, and keeps nothing between two requests.

import type { Clock } from '../../../common/clock.ts'
import { isSaturated, loadsBetween, type ThreadTimes } from '../../../common/os/thread-times.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, type PeerRecord, peerName, pgsOf } from '../../../data/state.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { isTrusted } from '../../../state/grants.ts'
import { findVolume } from '../../../state/lookups.ts'
import { type Activity, activityBetween } from './activity.ts'
import { deepQueueMin, type LimitingThread, limitingThread } from './limiting-thread.ts'
import {
  onlyVolumes,
  type PeerReport,
  type StatsView,
  statsView,
  type VolumeIo,
  volumeIo,
} from './stats-view.ts'

/** The range of a measuring interval, in milliseconds. */
export const windowMsLimits = { minimum: 100, maximum: 10_000 } as const

/** The age up to which a measurement counts as current. */
const recentMs = 5_000
/** The length of the measurement that is taken if there is no current one. */
const substituteMs = 200

/** Dependencies of `Stats`. */
export interface StatsInit {
  clock: Clock
  selfId: () => number | null
  /** Reads the times of the data process's threads. */
  threads: () => Promise<ThreadTimes[]>
  /** Asks other peers to run `measureLocal`, and returns the replies that came in time. */
  measureRemote: (peers: readonly number[], windowMs: number) => Promise<Map<number, unknown>>
}

/** The service behind `shoal top` and the console's charts. It keeps only its latest result. */
export class Stats {
  readonly #cluster: ClusterPort
  readonly #init: StatsInit
  #latest: { view: StatsView; atMs: number } | undefined

  constructor(cluster: ClusterPort, init: StatsInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Measures all peers for `windowMs`. A peer that fails to reply is listed as unreported. With a
   * `prefix`, only the volumes whose names begin with it count.
   * @throws ShoalError if the cluster state cannot be read.
   */
  async measure(windowMs: number, prefix: string | null = null): Promise<StatsView> {
    const state = await this.#cluster.state()
    const peers = state.peers.filter(peer => peer.state !== 'out' && isTrusted(peer))
    const all = await this.#collect(peers, windowMs)
    const reports = prefix === null ? all : onlyVolumes(all, name => name.startsWith(prefix))
    const projectOf = projectLookup(state)
    const view = statsView(reports, diskOwners(state), name => projectOf(name)?.name)
    if (prefix === null) this.#latest = { view, atMs: this.#init.clock.monotonicMs() }
    return view
  }

  /**
   * Measures one volume for `windowMs`, on the running peers that use it. If its queue is deep and waits for
   * the disk of another peer, that peer is measured briefly too.
   * @throws ShoalError `not_found`.
   */
  async measureVolume(
    name: string,
    windowMs: number,
  ): Promise<VolumeIo & { thread: LimitingThread | null }> {
    const state = await this.#cluster.state()
    const { attachments, head, policy } = findVolume(state, name)
    const users = new Set([head.owner?.peer, ...attachments.map(one => one.peer)])
    const peers = state.peers.filter(peer => users.has(peer.id) && isTrusted(peer))
    const down = peers.filter(peer => peer.state === 'down')
    const reports = await this.#collect(
      peers.filter(peer => !down.includes(peer)),
      windowMs,
    )
    const missing = down.map(peer => ({ peer: peer.name, activity: null }))
    const io = volumeIo(name, [...reports, ...missing], diskOwners(state))
    if (io.in_flight < deepQueueMin) return { ...io, thread: null }
    const awaited = state.peers.filter(
      one => one.name === io.delay?.disk?.peer && !users.has(one.id),
    )
    const all = [...reports, ...(await this.#collect(awaited, substituteMs))]
    const disks = new Set(pgsOf(state, policy).flatMap(pg => pg.in_sync))
    return { ...io, thread: limitingThread(name, [...disks], all) }
  }

  async #collect(peers: readonly PeerRecord[], windowMs: number): Promise<PeerReport[]> {
    const self = this.#init.selfId()
    const others = peers.map(peer => peer.id).filter(id => id !== self)
    const [own, replies] = await Promise.all([
      others.length < peers.length ? this.measureLocal(windowMs).catch(() => null) : null,
      this.#init.measureRemote(others, windowMs),
    ])
    return peers.map(({ id, name }) => ({
      peer: name,
      activity: id === self ? own : ((replies.get(id) ?? null) as Activity | null),
    }))
  }

  /** Returns a measurement of the last seconds, or else takes a short one. */
  async recent(): Promise<StatsView> {
    const latest = this.#latest
    const isCurrent = latest && this.#init.clock.monotonicMs() - latest.atMs < recentMs
    return isCurrent ? latest.view : this.measure(substituteMs)
  }

  /**
   * Measures this peer for `windowMs`, limited to `windowMsLimits`.
   * @throws ShoalError if the data process does not reply.
   */
  async measureLocal(windowMs: number): Promise<Activity> {
    const waitMs = Math.min(Math.max(windowMs, windowMsLimits.minimum), windowMsLimits.maximum)
    const first = await this.#read()
    await new Promise<void>(resolve => this.#init.clock.after(waitMs, resolve))
    const second = await this.#read()
    const ms = second.atMs - first.atMs
    const saturated_threads = loadsBetween(first.threads, second.threads, ms * 1000).filter(
      isSaturated,
    )
    return { ...activityBetween(first.counters, second.counters, ms / 1000), saturated_threads }
  }

  /**
   * Reads this peer's I/O counters with the current time. It takes the time first, because the
   * volumes are read before the stores, which can be slow.
   */
  async #read() {
    const atMs = this.#init.clock.monotonicMs()
    const reading = this.#cluster.data.request('counters.get', {})
    const [counters, threads] = await Promise.all([reading, this.#init.threads()])
    return { counters, threads, atMs }
  }
}

function diskOwners(state: ClusterState): (disk: number) => string {
  return disk => peerName(state, state.disks.find(one => one.id === disk)?.peer ?? null)
}
