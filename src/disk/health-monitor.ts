// Polls the SMART data of this peer's disks, and drains a disk whose drive predicts its own failure.
// It owns the latest readings, which `disk show`, `status`, the metrics and gossip report.

import type { Clock } from '../common/clock.ts'
import type { DiskHealth } from '../common/disk-health.ts'
import type { Log } from '../common/log.ts'
import type { Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { LocalDisk } from '../data/protocol.ts'
import { type ClusterState, peerName } from '../data/state.ts'
import type { DriveIdentity } from './drive-identity.ts'
import { ErrorTrend } from './error-trend.ts'
import type { SmartReading } from './smartctl.ts'

/** Configuration and dependencies of `DiskHealthMonitor`. */
export interface DiskHealthMonitorInit {
  cluster: ClusterPort
  clock: Clock
  /** The time between two readings of one drive; 0 disables the monitor. */
  intervalMs: number
  read: (path: string) => Promise<SmartReading>
  identify: (path: string) => Promise<DriveIdentity | null>
  /** Starts draining a disk. Null if failing disks are only reported. */
  drain: ((disk: number) => Promise<unknown>) | null
}

interface Watched {
  path: string
  reading: Exclude<SmartReading, 'asleep'> | undefined
  errors: ErrorTrend
  dueMs: number
  isBusy: boolean
  /** Whether the cluster state has the drive's identity, as far as that can be determined. */
  isIdentified: boolean
  /**
   * Whether the drive's predicted failure has been acted on, so that a later `disk undrain` stays
   * in effect.
   */
  isHandled: boolean
}

/** How soon a new disk is read, and a drain that failed is retried. */
const tickMs = 10_000

/**
 * Reads the SMART data of the local drives periodically, keeps the results by disk ID, and drains a
 * disk whose drive predicts its failure.
 */
export class DiskHealthMonitor {
  readonly #init: DiskHealthMonitorInit
  readonly #disks = new Map<number, Watched>()

  constructor(init: DiskHealthMonitorInit) {
    this.#init = init
  }

  start(log: Log, loops: Loops): void {
    if (this.#init.intervalMs === 0) return
    loops.repeat('poll the disks', tickMs, () => {
      void loops.attempt('check the health of the disks', () => this.check(log))
    })
  }

  /** Yields the ID and health of each disk that has been read. */
  *readings(): Iterable<[number, DiskHealth]> {
    for (const [id, { reading }] of this.#disks) if (reading) yield [id, reading.health]
  }

  /** Returns why the health of a local disk is unknown, if it has been read. */
  whyUnknown(disk: number): string | null {
    return this.#disks.get(disk)?.reading?.whyUnknown ?? null
  }

  /** Reads the drives that are due. Calls may overlap, so a hung drive delays no other. */
  async check(log: Log): Promise<void> {
    const local = await this.#init.cluster.data.request('disk.list', {})
    for (const [id, { path }] of this.#disks)
      if (!local.some(disk => disk.disk_id === id && disk.path === path)) this.#disks.delete(id)
    await Promise.all(local.map(disk => this.#checkDisk(disk, log)))
  }

  async #checkDisk({ disk_id: id, path, state }: LocalDisk, log: Log): Promise<void> {
    const { clock, intervalMs, read } = this.#init
    const unread = {
      path,
      reading: undefined,
      errors: new ErrorTrend(),
      dueMs: 0,
      isBusy: false,
      isIdentified: false,
      isHandled: false,
    }
    const disk: Watched = this.#disks.get(id) ?? unread
    this.#disks.set(id, disk)
    if (disk.isBusy) return
    disk.isBusy = true
    try {
      // Unless the store is open, its path may lead to another drive.
      if (state === 'open' && clock.monotonicMs() >= disk.dueMs) {
        disk.dueMs = clock.monotonicMs() + intervalMs
        disk.reading = latest(disk.reading, withTrend(await read(path), disk.errors, clock))
      }
      if (disk.reading?.health.verdict === 'failing' && !disk.isHandled)
        disk.isHandled = await this.#handleFailure(id, log)
      if (state === 'open' && !disk.isIdentified) {
        await this.#recordDrive(id, path)
        disk.isIdentified = true
      }
    } finally {
      disk.isBusy = false
    }
  }

  async #recordDrive(disk: number, path: string): Promise<void> {
    const { cluster, identify } = this.#init
    const found = await identify(path)
    if (!found) return
    const isNew = ({ disks, drives }: ClusterState) => {
      const known = drives.find(one => one.disk === disk)
      const isKnown = known?.model === found.model && known.serial === found.serial
      return !isKnown && disks.some(one => one.id === disk)
    }
    if (!isNew(await cluster.state())) return
    await cluster.change(state =>
      isNew(state) ? { type: 'set_drive', drive: { disk, ...found } } : [],
    )
  }

  /**
   * Acts on a drive that predicts its failure, normally by draining its disk. Returns false if that
   * has to be repeated.
   */
  async #handleFailure(id: number, log: Log): Promise<boolean> {
    const { cluster, drain } = this.#init
    const state = await cluster.state(0)
    const disk = state.disks.find(one => one.id === id)
    // The failure may have been handled before the daemon restarted.
    if (state.faults.failing_disks.includes(id)) return true
    if (!disk || disk.state === 'down') return false
    const drains = drain !== null && disk.state === 'in'
    if (drains) await drain(id)
    const what = `disk ${id} (${disk.path}) on ${peerName(state, disk.peer)}`
    const message = `the drive of ${what} reports that it is failing${drains ? '; the disk is being drained' : ''}`
    log.warn({ disk: id }, message)
    const event = {
      severity: 'warn',
      code: 'disk_failing',
      message,
      subject: `disk ${id}`,
    } as const
    await cluster.change(({ disks }) =>
      disks.some(one => one.id === id)
        ? [
            { type: 'record_event', ...event },
            { type: 'mark_disk_failing', disk: id },
          ]
        : [],
    )
    return true
  }
}

function withTrend(reading: SmartReading, errors: ErrorTrend, clock: Clock): SmartReading {
  if (reading === 'asleep') return reading
  const new_media_errors = errors.add(reading.health.media_errors, clock.monotonicMs())
  return { ...reading, health: { ...reading.health, new_media_errors } }
}

/**
 * Returns the reading to keep after a new one. A failing drive that stops answering is still
 * failing.
 */
function latest(known: Watched['reading'], next: SmartReading): Watched['reading'] {
  if (next === 'asleep') return known
  return known?.health.verdict === 'failing' && next.health.verdict === 'unknown' ? known : next
}
