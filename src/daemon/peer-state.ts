// The control process's in-memory knowledge beyond the cluster state: its peer ID, the connection
// to the data process, local tasks, and the latest gossip from other peers. `Control` updates it;
// the services read it and subscribe to changes.

import type { CacheFailure } from '../common/cache-failure.ts'
import type { Clock } from '../common/clock.ts'
import type { DiskHealth } from '../common/disk-health.ts'
import type { LoopFailure } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import type { FaultyPath } from '../common/path-faults.ts'
import type { Hello, TaskProgress } from '../data/protocol.ts'
import type { Presence } from '../gossip/membership/failure-detector.ts'
import type { DigestScrub, Fullness } from '../gossip/records/types.ts'
import { type DiskSpace, reportedSpace } from '../services/cluster/capacity/disk-space.ts'
import type { Digest } from './gossip/port.ts'

/** Holds the volatile state of the local peer and notifies listeners of changes. */
export class PeerState {
  readonly tasks: TaskRegistry
  /** Liveness by peer ID according to gossip; empty if gossip is disabled. */
  presences: ReadonlyMap<number, Presence> = new Map()
  readonly #listeners = new Set<() => void>()
  readonly #digests = new Map<number, Digest>()
  #hello: Hello | undefined
  #peerId: number | null = null
  #isConnected = false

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

  /** Returns the version of another peer's data process, or null if it has not reported one. */
  versionOf(peer: number): string | null {
    return this.#digests.get(peer)?.data_version || null
  }

  /** Drops the digests of peers that are no longer members. */
  retainDigests(members: ReadonlySet<number>): void {
    for (const peer of this.#digests.keys()) if (!members.has(peer)) this.#digests.delete(peer)
  }

  /** Yields the ID and used bytes of each remote disk, from gossip. */
  *remoteUsedBytes(): Iterable<[number, number]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.used_bytes]
  }

  /** Yields the ID of each remote disk and the size that it has or could grow to, from gossip. */
  *remoteSizes(): Iterable<[number, number]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.size_bytes]
  }

  /** Yields the ID and space of each remote disk whose store is open, from gossip. */
  *remoteSpaces(): Iterable<[number, DiskSpace]> {
    for (const digest of this.#digests.values()) {
      for (const disk of digest.disks) {
        const space = reportedSpace(disk.used_bytes, disk.free_bytes)
        if (space) yield [disk.id, space]
      }
    }
  }

  /** Yields the ID and median write latency in microseconds of each remote disk that has one. */
  *remoteWriteLatencies(): Iterable<[number, number]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) if (disk.write_us > 0) yield [disk.id, disk.write_us]
  }

  /** Yields the ID and fullness of each remote disk, from gossip. */
  *remoteFullness(): Iterable<[number, Fullness]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.full]
  }

  /** Yields the ID of each remote disk that has no room to back up the cluster state, from gossip. */
  *remoteOutgrownBackups(): Iterable<number> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) if (disk.backup_outgrown) yield disk.id
  }

  /** Yields the ID of each remote disk on which thick volumes have reserved more than is free. */
  *remoteOvercommitted(): Iterable<number> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) if (disk.overcommitted) yield disk.id
  }

  /** Yields the ID and the mean number of waiting requests of each remote disk, from gossip. */
  *remoteQueues(): Iterable<[number, number]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.queue ?? 0]
  }

  /** Yields the ID of each remote disk on which a replica has lost an index page, from gossip. */
  *remoteDamagedIndexes(): Iterable<number> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) if (disk.index_damaged) yield disk.id
  }

  /** Yields the ID of each remote disk whose drive was removed, from gossip. */
  *remoteRemovedDrives(): Iterable<number> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) if (disk.drive_removed) yield disk.id
  }

  /** Yields the ID and SMART data of each remote disk that has any, from gossip. */
  *remoteDiskHealth(): Iterable<[number, DiskHealth]> {
    for (const digest of this.#digests.values()) yield* digest.health ?? []
  }

  /** Yields the ID of each other peer and its failing background tasks, from gossip. */
  *remoteLoopFailures(): Iterable<[number, LoopFailure[]]> {
    for (const [peer, digest] of this.#digests) yield [peer, digest.failures ?? []]
  }

  /** Yields the ID of each other peer and what it has found on its machine, from gossip. */
  *remoteFindings(): Iterable<[number, MachineFinding[]]> {
    for (const [peer, digest] of this.#digests) yield [peer, digest.findings ?? []]
  }

  /** Yields the ID of each other peer and the failure of its read cache, from gossip. */
  *remoteCacheFailures(): Iterable<[number, CacheFailure | undefined]> {
    for (const [peer, digest] of this.#digests) yield [peer, digest.cache_failure]
  }

  /** Yields the ID of each other peer and its faulty network paths, from gossip. */
  *remotePathFaults(): Iterable<[number, FaultyPath[]]> {
    for (const [peer, digest] of this.#digests) yield [peer, digest.path_faults ?? []]
  }

  /** Yields the scrubs that run on other peers, from gossip. */
  *remoteScrubs(): Iterable<DigestScrub> {
    for (const digest of this.#digests.values()) yield* digest.scrubs
  }

  /** Yields the ID and store state of each remote disk, from gossip. */
  *remoteStoreStates(): Iterable<[number, string]> {
    for (const digest of this.#digests.values())
      for (const disk of digest.disks) yield [disk.id, disk.state]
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
