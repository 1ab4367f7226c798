// The control process's in-memory knowledge beyond the cluster state: its peer ID, the connection
// to the data process, local tasks, and the latest gossip from other peers. `Control` updates it;
// the services read it and subscribe to changes.

import type { Clock } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import type { PeerReport } from '../common/peer-report.ts'
import type { Hello, TaskProgress } from '../data/protocol.ts'
import type { PeerRecord } from '../data/state.ts'
import type { ReleasedMedia } from '../disk/released-media.ts'
import type { Presence } from '../gossip/membership/failure-detector.ts'
import { PeerReports } from '../services/cluster/peer-reports.ts'
import type { Digest } from './gossip/port.ts'

/** Holds the volatile state of the local peer and notifies listeners of changes. */
export class PeerState {
  readonly tasks: TaskRegistry
  /** Liveness by peer ID according to gossip; empty if gossip is disabled. */
  presences: ReadonlyMap<number, Presence> = new Map()
  /** Records what stays on the disks that this peer releases, once the disk service exists. */
  releasedMedia: Pick<ReleasedMedia, 'release'> = { release: (_, erase) => erase() }
  readonly #listeners = new Set<() => void>()
  readonly #hangListeners = new Set<() => void>()
  readonly #digests = new Map<number, Digest>()
  #hello: Hello | undefined
  #peerId: number | null = null
  #isConnected = false
  #isHung = false

  constructor(clock: Clock) {
    this.tasks = new TaskRegistry(clock)
  }

  /** ID of the local peer, or null while it belongs to no cluster. */
  get peerId(): number | null {
    return this.#peerId
  }

  /** Returns a peer's liveness. Gossip does not cover the local peer, which is always up. */
  presenceOf(peer: number): Presence | undefined {
    return peer === this.#peerId ? 'up' : this.presences.get(peer)
  }

  get dataVersion(): string | null {
    return this.#hello?.version ?? null
  }

  get isConnected(): boolean {
    return this.#isConnected
  }

  /** Whether the data process is connected, but does not answer its heartbeats. */
  get isHung(): boolean {
    return this.#isConnected && this.#isHung
  }

  recordHeartbeat(isHung: boolean): void {
    this.#isHung = isHung
    if (isHung) for (const call of this.#hangListeners) call()
  }

  /**
   * Runs `work`, which waits for the data process.
   * @throws ShoalError `timeout` as soon as that process is known to hang.
   */
  async unlessHung<T>(work: () => Promise<T>): Promise<T> {
    const hang = () => new ShoalError('timeout', 'it does not answer its heartbeats')
    if (this.isHung) throw hang()
    const { promise, reject } = Promise.withResolvers<never>()
    const onHang = () => reject(hang())
    this.#hangListeners.add(onHang)
    return Promise.race([work(), promise]).finally(() => this.#hangListeners.delete(onHang))
  }

  connected(hello: Hello): void {
    this.#isHung = false
    this.#hello = hello
    this.#peerId = hello.peer_id
    this.#isConnected = true
    this.tasks.clear()
    this.changed()
  }

  disconnected(): void {
    this.#isConnected = false
    this.changed()
  }

  joined(peerId: number): void {
    this.#peerId = peerId
    this.changed()
  }

  /** Clears all gossip data, because the next cluster uses the same IDs for different peers. */
  left(): void {
    this.#peerId = null
    this.presences = new Map()
    this.#digests.clear()
    this.changed()
  }

  /** Stores a peer's digest. Gossip delivers each only once and never out of order. */
  recordDigest(peer: number, digest: Digest): void {
    this.#digests.set(peer, digest)
  }

  /**
   * Returns the version of a peer's data process, or null if it is unknown. A peer that has announced its
   * shutdown may return with another release, so its last version counts only while it is down.
   */
  versionOf({ id, state }: PeerRecord): string | null {
    if (id === this.#peerId) return this.dataVersion
    const digest = this.#digests.get(id)
    if (digest?.state === 'leaving' && state !== 'down') return null
    return digest?.data_version || null
  }

  /** Drops the digests of peers that are no longer members. */
  retainDigests(members: ReadonlySet<number>): void {
    for (const peer of this.#digests.keys()) if (!members.has(peer)) this.#digests.delete(peer)
  }

  /** Returns the reports that gossip has delivered, together with the local peer's `own`. */
  reports(own?: PeerReport): PeerReports {
    const byPeer = new Map<number, PeerReport>(this.#digests)
    if (own && this.#peerId !== null) {
      // The last report counts for a disk that was moved here.
      byPeer.delete(this.#peerId)
      byPeer.set(this.#peerId, own)
    }
    return new PeerReports(byPeer)
  }

  /** Registers a listener and returns a function that removes it. */
  onChange(call: () => void): () => void {
    this.#listeners.add(call)
    return () => this.#listeners.delete(call)
  }

  changed(): void {
    for (const call of this.#listeners) call()
  }
}

const finishedKeptMs = 60_000
const tasksMax = 1_000

/**
 * The local tasks that the data process has reported. Finished tasks are kept for a minute, so that
 * a later query still sees their outcome.
 */
export class TaskRegistry {
  readonly #clock: Clock
  readonly #tasks = new Map<string, { task: TaskProgress; changedAtMs: number }>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  update(task: TaskProgress): void {
    this.#tasks.delete(task.id)
    this.#tasks.set(task.id, { task, changedAtMs: this.#clock.monotonicMs() })
    const oldest = this.#tasks.keys().next().value
    if (this.#tasks.size > tasksMax && oldest !== undefined) this.#tasks.delete(oldest)
  }

  /** Ends the task `id`, if it is known, because the request that started it has failed. */
  fail(id: string, message: string): void {
    const task = this.#tasks.get(id)?.task
    if (task) this.update({ ...task, state: 'failed', message })
  }

  /** Drops all tasks. A restarted data process does not continue those of its predecessor. */
  clear(): void {
    this.#tasks.clear()
  }

  list(): TaskProgress[] {
    const nowMs = this.#clock.monotonicMs()
    for (const [id, { task, changedAtMs }] of this.#tasks) {
      if (task.state !== 'running' && nowMs - changedAtMs > finishedKeptMs) this.#tasks.delete(id)
    }
    return [...this.#tasks.values()].map(entry => entry.task)
  }
}
