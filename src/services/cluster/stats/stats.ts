// Measures the I/O of the whole cluster on request. Every peer reads its counters at the start and at
// the end of the same interval.

import type { Clock } from '../../../common/clock.ts'
import { isSaturated, loadsBetween, type ThreadTimes } from '../../../common/os/thread-times.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { IoCounters } from '../../../data/protocol.ts'
import { type ClusterState, type PeerRecord, peerName, pgsOf } from '../../../data/state.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { isTrusted } from '../../../state/grants.ts'
import { findVolume } from '../../../state/lookups.ts'
import { type Activity, activityBetween, linksOf, slowestOf } from './activity.ts'
import { deepQueueMin, type LimitingThread, limitingThread } from './limiting-thread.ts'
import {
  longestUs,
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
/** The age up to which a reading is used again, as a share of the interval. */
const sharedReadingShare = 0.02
/** The lower bound of the latency bucket in which the data process's log of slow requests begins. */
const slowUsMin = 8_192
/** The size of that log, and how many of its requests a peer reports. */
const slowRequests = { logged: 256, reported: 10 }

/** A reading of this peer's counters, and its monotonic time. */
interface Reading {
  atMs: number
  values: Promise<[IoCounters, ThreadTimes[]]>
}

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
  #reading: Reading | undefined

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
    const all = await this.survey(state, windowMs)
    const reports = prefix === null ? all : onlyVolumes(all, name => name.startsWith(prefix))
    const projectOf = projectLookup(state)
    const view = statsView(reports, diskOwners(state), name => projectOf(name)?.name)
    if (prefix === null) this.#latest = { view, atMs: this.#init.clock.monotonicMs() }
    return view
  }

  /** Measures all peers of `state` for `windowMs`, and returns their reports. */
  survey(state: ClusterState, windowMs: number): Promise<PeerReport[]> {
    const peers = state.peers.filter(peer => peer.state !== 'out' && isTrusted(peer))
    return this.#collect(peers, windowMs)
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
    const { clock } = this.#init
    const [startMs, dueMs] = [clock.nowMs(), clock.monotonicMs() + waitMs]
    const first = this.#read(waitMs)
    const [before, threadsBefore] = await first.values
    // A slow reading does not shift the end, unless it has taken most of the interval.
    const leftMs = Math.max(dueMs - clock.monotonicMs(), waitMs / 2)
    await new Promise<void>(resolve => clock.after(leftMs, resolve))
    const second = this.#read(waitMs)
    const [after, threadsAfter] = await second.values
    const ms = second.atMs - first.atMs
    const activity = activityBetween(before, after, ms / 1000)
    const saturated_threads = loadsBetween(threadsBefore, threadsAfter, ms * 1000).filter(
      isSaturated,
    )
    return { ...activity, saturated_threads, ...(await this.#readWaits(activity, startMs)) }
  }

  /**
   * Reads this peer's I/O counters with the current time. It takes the time first, because the
   * volumes are read before the stores, which can be slow. The recorders measure the same intervals, one
   * after the other, so one reading serves as the end and the start of all of them.
   */
  #read(windowMs: number): Reading {
    const atMs = this.#init.clock.monotonicMs()
    if (!this.#reading || atMs - this.#reading.atMs > sharedReadingShare * windowMs) {
      const counters = this.#cluster.data.request('counters.get', {})
      this.#reading = { atMs, values: Promise.all([counters, this.#init.threads()]) }
    }
    return this.#reading
  }

  /** Reads the slow requests since `startMs` and the state of the links, if requests have waited at all. */
  async #readWaits(
    { volumes }: Activity,
    startMs: number,
  ): Promise<Pick<Activity, 'slowest' | 'links'>> {
    const { data } = this.#cluster
    const hasSlow = longestUs(volumes.flatMap(one => [one.read, one.write])) >= slowUsMin
    const hasWaited = volumes.some(one => Object.values(one.stages.awaited_us).some(Boolean))
    const [logged, paths] = await Promise.all([
      hasSlow ? data.request('slow.list', { limit: slowRequests.logged }).catch(() => []) : [],
      hasWaited ? data.request('net.paths', { elsewhere: false }).catch(() => []) : [],
    ])
    const recent = logged.filter(one => one.at_ms >= startMs)
    const slowest = slowestOf(recent, slowRequests.reported).map(one => {
      const { volume, op, length, total_us, throttled_us, queued_us, waited_disk, waited_us } = one
      return { volume, op, length, total_us, throttled_us, queued_us, waited_disk, waited_us }
    })
    return { slowest, links: linksOf(paths) }
  }
}

function diskOwners(state: ClusterState): (disk: number) => string {
  return disk => peerName(state, state.disks.find(one => one.id === disk)?.peer ?? null)
}
