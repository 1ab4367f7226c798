// Collects the latest report of every peer. A fact about a disk takes this one route into the status,
// the reconciler and the capacity, whether the disk is local or remote.
import type { DiskHealth } from '../../common/disk-health.ts'
import type { FaultyPath } from '../../common/path-faults.ts'
import type { DiskReport, Fullness, PeerReport, ScrubReport } from '../../common/peer-report.ts'
import type { LocalDisk } from '../../data/protocol.ts'
import { takenBytes } from '../../data/reservations.ts'
import { type DiskSpaces, reportedSpace } from './capacity/disk-space.ts'
import { runningScrubOf } from './tasks/scrub-tasks.ts'

/** The faulty paths by the ID of the peer at which they start. */
export type PathFaults = ReadonlyMap<number, readonly FaultyPath[]>

/** The mean number of client requests in each store over the last ten minutes, by disk ID. */
export type DiskQueues = ReadonlyMap<number, number>

/**
 * A disk with less writable space than this is full. A single large write would not fit, and the
 * space that log folding occasionally frees does not change that.
 */
const writableBytesMin = 4 * 1024 * 1024

/** Classifies a local disk by the statistics of its store. */
export function fullnessOf({ stats }: LocalDisk): Fullness {
  if (stats.tables_full) return 'tables'
  return (stats.writable_bytes ?? Number.POSITIVE_INFINITY) < writableBytesMin ? 'data' : 'no'
}

/**
 * Returns the part of the local peer's report that describes its disks. `sizes` are those of the cluster
 * state, in bytes by disk ID.
 */
export function reportDisks(
  disks: readonly LocalDisk[],
  sizes: ReadonlyMap<number, number> = new Map(),
): PeerReport {
  const describe = (disk: LocalDisk): DiskReport => ({
    id: disk.disk_id,
    size_bytes: disk.enlarged_size ?? sizes.get(disk.disk_id) ?? 0,
    used_bytes: takenBytes(disk.stats),
    free_bytes: disk.stats.writable_bytes ?? 0,
    state: disk.state,
    write_us: Math.min(disk.stats.write_us ?? 0, 2 ** 32 - 1),
    full: fullnessOf(disk),
    ...(Boolean(disk.stats.overcommitted_bytes) && { overcommitted: true }),
    ...(Boolean(disk.stats.mean_queue) && { queue: Math.min(disk.stats.mean_queue!, 255) }),
    ...(disk.drive_removed && { drive_removed: true }),
    ...(disk.unverified && { unverified: true }),
    ...(disk.backup_outgrown && { backup_outgrown: true }),
    ...(Boolean(disk.stats.lost_index_pages) && { index_damaged: true }),
  })
  return { disks: disks.map(describe), scrubs: disks.flatMap(runningScrubOf) }
}

/**
 * The latest reports of all peers about their disks and machines. Maps by disk ID contain only the
 * disks that some peer has reported.
 */
export class PeerReports {
  readonly #byPeer: ReadonlyMap<number, PeerReport>
  readonly #disks: DiskReport[]

  /**
   * Combines the reports of all peers. If two peers report one disk, because it was moved, the
   * later report in `byPeer` counts.
   */
  constructor(byPeer: ReadonlyMap<number, PeerReport>) {
    this.#byPeer = byPeer
    const all = [...byPeer.values()].flatMap(report => report.disks)
    this.#disks = [...new Map(all.map(disk => [disk.id, disk])).values()]
  }

  /** Returns the last report of a peer, which is obsolete if that peer is down. */
  of(peer: number): PeerReport | undefined {
    return this.#byPeer.get(peer)
  }

  /** Whether a peer reports that it cannot write to its system disk. */
  hasFailedSystemDisk(peer: number): boolean {
    return this.of(peer)?.findings?.some(one => one.code === 'system_disk_failed') ?? false
  }

  /** Whether a peer reports a loss of its consensus log that no leader has recorded. */
  hasLostLog(peer: number): boolean {
    return this.of(peer)?.findings?.some(one => one.code === 'voter_lost_log') ?? false
  }

  /** Whether a peer reports that it has lacked processor time, which spoils its measurements. */
  waitsForCore(peer: number): boolean {
    const codes = ['processor_busy', 'processor_starved']
    return this.of(peer)?.findings?.some(one => codes.includes(one.code)) ?? false
  }

  /** Returns one value for each disk, except those for which `read` returns null. */
  byDisk<T>(read: (disk: DiskReport) => T | null): Map<number, T> {
    const values = new Map<number, T>()
    for (const disk of this.#disks) {
      const value = read(disk)
      if (value !== null) values.set(disk.id, value)
    }
    return values
  }

  /** Returns the IDs of the disks for which `holds` is true. */
  disksWhere(holds: (disk: DiskReport) => boolean | undefined): Set<number> {
    return new Set(this.#disks.filter(holds).map(disk => disk.id))
  }

  /** Returns the space of the disks whose store is open. */
  spaces(): DiskSpaces {
    return this.byDisk(disk => reportedSpace(disk.used_bytes, disk.free_bytes))
  }

  storeStates(): Map<number, string> {
    return this.byDisk(disk => disk.state)
  }

  /** Returns the median latency of small writes in microseconds, for the disks that have one. */
  writeLatencies(): Map<number, number> {
    return this.byDisk(disk => disk.write_us || null)
  }

  queues(): DiskQueues {
    return this.byDisk(disk => disk.queue ?? 0)
  }

  /** Returns the SMART data by disk ID. */
  smart(): Map<number, DiskHealth> {
    return new Map([...this.#byPeer.values()].flatMap(report => report.health ?? []))
  }

  /** Returns the running scrubs. A peer that has lost a disk to another no longer scrubs it. */
  scrubs(): ScrubReport[] {
    const current = new Set(this.#disks)
    return [...this.#byPeer.values()].flatMap(({ disks, scrubs }) => {
      const moved = disks.filter(disk => !current.has(disk)).map(disk => disk.id)
      return scrubs.filter(scrub => !moved.includes(scrub.disk))
    })
  }

  pathFaults(): PathFaults {
    return new Map([...this.#byPeer].map(([peer, report]) => [peer, report.path_faults ?? []]))
  }
}
