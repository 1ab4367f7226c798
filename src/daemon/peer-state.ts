// What control knows of its own peer right now, and who wants to hear of changes.
import type { Clock } from '../common/clock.ts'
import type { Hello, TaskProgress } from '../data/protocol.ts'
import type { Presence } from '../gossip/presence.ts'
import type { DigestScrub, Fullness } from '../gossip/record.ts'
import type { Digest } from './gossip/port.ts'

export class PeerState {
  readonly tasks: TaskRegistry
  /** Who seems to be there, by gossip; empty without it. */
  presences: ReadonlyMap<number, Presence> = new Map()
  readonly #listeners = new Set<() => void>()
  readonly #digests = new Map<number, Digest>()
  #hello: Hello | undefined
  #peerId: number | null = null
  #isConnected = false

  constructor(clock: Clock) {
    this.tasks = new TaskRegistry(clock)
  }

  /** Null before this peer is a member of a cluster. */
  get peerId(): number | null {
    return this.#peerId
  }

  /** Nobody tells a peer of itself: it is there. */
  presenceOf(peer: number): Presence | undefined {
    return peer === this.#peerId ? 'up' : this.presences.get(peer)
  }

  get dataVersion(): string | null {
    return this.#hello?.version ?? null
  }

  get isConnected(): boolean {
    return this.#isConnected
  }

  connected(hello: Hello): void {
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

  /** In the next cluster other peers have the ids that were known here. */
  left(): void {
    this.#peerId = null
    this.presences = new Map()
    this.#digests.clear()
    this.changed()
  }

  /** Gossip gives each only once, and none that is older than one before. */
  recordDigest(peer: number, digest: Digest): void {
    this.#digests.set(peer, digest)
  }

  /** What removed peers told last is true no longer. */
  retainDigests(members: ReadonlySet<number>): void {
    for (const peer of this.#digests.keys()) if (!members.has(peer)) this.#digests.delete(peer)
  }

  /** Used bytes by disk, as the other peers told by gossip. */
  *remoteUsedBytes(): Iterable<[number, number]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.used_bytes]
  }

  /** Median write time by disk in microseconds, as the other peers told by gossip. */
  *remoteWriteLatencies(): Iterable<[number, number]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) if (disk.write_us > 0) yield [disk.id, disk.write_us]
  }

  /** What each disk has no room for, as the other peers told by gossip. */
  *remoteFullness(): Iterable<[number, Fullness]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.full]
  }

  /** Scrubs that run, as the other peers told by gossip. */
  *remoteScrubs(): Iterable<DigestScrub> {
    for (const digest of this.#digests.values()) yield* digest.scrubs
  }

  /** How the store of each disk is, as the other peers told by gossip. */
  *remoteStoreStates(): Iterable<[number, string]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.state]
  }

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

  /** A data process that is new knows nothing of the tasks of the one before it. */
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
