// Measures the space of all volumes on the leader, for the metrics and the limits. At a limit it drops the
// oldest scheduled snapshot. What it cannot resolve, and the largest users of a pool that is nearly full,
// it records in the cluster state, from which every peer's status reports them.

import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Loops } from '../../../common/loop.ts'
import { formatSize } from '../../../common/units.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import {
  type ClusterState,
  expiryTimeMs,
  hasData,
  isActive,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../../data/state.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { readersOf } from '../../../state/exports/readers.ts'
import { isLocked } from '../../../state/locks.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { hasTaken, schedulesOf } from '../../../state/schedules/records.ts'
import { heldSnapshots, reservedVolumes } from '../../../state/sites.ts'
import {
  type Excess,
  type SpaceReport,
  snapshotLimitsInBytes,
  spaceReportOf,
  spaceReports,
} from '../../cluster/capacity/space-limits.ts'
import { reservedBytes } from '../../cluster/projects/records.ts'
import { type MeasuredSpace, measureSpace } from '../snapshots/exclusive-space.ts'
import { allowedSnapshotBytes, type FreeSpace, isNearlyFull, type ReadFreeSpace } from './limits.ts'

const passMs = 5_000
/** The time after which a pass starts no further measurement. */
const budgetMs = 3_000
/** The pause after a round of measurements, as a multiple of the time that the round took. */
const pauseFactor = 10
/** The age at which a volume is measured again if it has a limit, or if its pool is nearly full. */
const urgentAgeMs = 60_000
/** The age at which any other volume is measured again. */
const usualAgeMs = 300_000
const largestCount = 3
/** The most volumes that the report lists, which keeps it within the size of a document. */
const exceededMax = 500

interface Measurement {
  space: MeasuredSpace | null
  atMs: number
  /**
   * The result of `basisOf` when the volume was measured. If that changes, the volume must be
   * measured again.
   */
  basis: string
  excess: Excess | null
}

/** A volume to measure, with the limits on the space of its snapshots. */
interface Subject {
  volume: VolumeRecord
  limit: number | null
  pool: FreeSpace | undefined
  /** Whether its project has a limit on used space. */
  isMetered: boolean
}

/**
 * Measures the space of each volume periodically, and keeps the latest results. It has none unless
 * this peer is the leader.
 */
export class SpaceWatch {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #readFreeSpace: ReadFreeSpace
  readonly #measurements = new Map<number, Measurement>()

  constructor(cluster: ClusterPort, clock: Clock, readFreeSpace: ReadFreeSpace) {
    this.#cluster = cluster
    this.#clock = clock
    this.#readFreeSpace = readFreeSpace
  }

  start(loops: Loops): void {
    let pauseMs = passMs
    const pass = async (state: ClusterState) => {
      const startedMs = this.#clock.monotonicMs()
      await this.pass(state)
      const tookMs = this.#clock.monotonicMs() - startedMs
      pauseMs = Math.max(passMs, pauseFactor * Math.min(budgetMs, tookMs))
      return pauseMs
    }
    loops.follow(this.#cluster, {
      task: 'watch the space of the volumes',
      on: 'leader',
      pass,
      onFollower: () => this.#measurements.clear(),
      retryMs: passMs,
      gapMs: () => pauseMs,
    })
  }

  /** Returns the latest measurement of a volume, which can be some minutes old. */
  spaceOf(volume: number): MeasuredSpace | null {
    return this.#measurements.get(volume)?.space ?? null
  }

  /** Measures the volumes that are due, oldest measurement first, and updates the report. */
  async pass(state: ClusterState): Promise<void> {
    const volumes = state.volumes.filter(hasData)
    const ids = new Set(volumes.map(one => one.id))
    for (const id of this.#measurements.keys()) if (!ids.has(id)) this.#measurements.delete(id)
    const pools = await this.#readFreeSpace(state)
    const limitOf = snapshotLimitsInBytes(state)
    const projectOf = projectLookup(state)
    const subjects = volumes.map(volume => ({
      volume,
      limit: limitOf(volume),
      pool: pools.get(volume.policy),
      isMetered: (projectOf(volume.name)?.used_max ?? null) !== null,
    }))
    const nowMs = this.#clock.monotonicMs()
    const lastMs = ({ volume }: Subject) => this.#measurements.get(volume.id)?.atMs ?? 0
    const due = subjects
      .filter(one => this.#isDue(one, nowMs))
      .sort((a, b) => lastMs(a) - lastMs(b))
    for (const subject of due) {
      if (this.#clock.monotonicMs() > nowMs + budgetMs) break
      await this.#measure(state, subject)
    }
    await this.#report(state, subjects)
  }

  #isDue(subject: Subject, nowMs: number): boolean {
    const last = this.#measurements.get(subject.volume.id)
    if (!last) return true
    const isLimited = subject.limit !== null || subject.isMetered
    const isUrgent = isLimited || isNearlyFull(subject.pool) || last.excess !== null
    if (isUrgent && (last.basis !== basisOf(subject) || !last.space)) return true
    return nowMs - last.atMs >= (isUrgent ? urgentAgeMs : usualAgeMs)
  }

  async #measure(state: ClusterState, subject: Subject): Promise<void> {
    const { volume, limit, pool } = subject
    const droppable =
      limit === null ? [] : droppableSnapshots(state, volume, await this.#cluster.nowMs())
    const space = await measureSpace(this.#cluster, state, volume, [droppable.map(one => one.id)])
    let excess = space ? null : (this.#measurements.get(volume.id)?.excess ?? null)
    const allowed = allowedSnapshotBytes(volume, limit, pool)
    if (space && space.snapshots > allowed && isActive(volume)) {
      // If other snapshots hold the space, dropping the scheduled ones would only lose their history.
      const canHelp = space.snapshots - space.frees[0]! <= allowed
      const oldest = droppable.find(one => one !== snapshotsOf(volume).at(-1))
      if (canHelp && oldest) await this.#drop(subject, oldest, allowed)
      else
        excess = { volume: volume.id, snapshots: space.snapshots, limit, stops_schedules: !canHelp }
    }
    const atMs = this.#clock.monotonicMs()
    this.#measurements.set(volume.id, { space, atMs, basis: basisOf(subject), excess })
  }

  /** Deletes a snapshot, unless the limit or the snapshots have changed since they were measured. */
  async #drop(measured: Subject, snapshot: SnapshotRecord, allowed: number): Promise<void> {
    const nowMs = await this.#cluster.nowMs()
    const decide = (state: ClusterState): Command[] => {
      const volume = volumeWithId(state, measured.volume.id)
      if (!volume || !isActive(volume)) return []
      const limit = snapshotLimitsInBytes(state)(volume)
      const isCurrent =
        basisOf({ ...measured, volume, limit }) === basisOf(measured) &&
        snapshotsOf(volume).length === snapshotsOf(measured.volume).length &&
        droppableSnapshots(state, volume, nowMs).some(one => one.id === snapshot.id)
      if (!isCurrent) return []
      const { id, name } = volume
      const message = `${name}@${snapshot.name} was deleted early, because the snapshots of ${name} held more than their limit of ${formatSize(allowed)}`
      const subject = `volume ${id}`
      return [
        { type: 'delete_snapshots', snapshots: [[id, snapshot.id]] },
        { type: 'record_event', severity: 'warn', code: 'snapshot_dropped', subject, message },
      ]
    }
    await this.#cluster.change(decide).catch(thrown => {
      // The state machine knows of further users of a snapshot. The next measurement tries again.
      if (!(thrown instanceof ShoalError) || thrown.data?.code === undefined) throw thrown
    })
  }

  async #report(state: ClusterState, subjects: readonly Subject[]): Promise<void> {
    const old = spaceReportOf(state)
    const largest = subjects
      .filter(one => isNearlyFull(one.pool))
      .flatMap(({ volume }) => {
        const { used = 0, snapshots = 0, top = 0 } = this.spaceOf(volume.id) ?? {}
        const taken = used + Math.max(0, reservedBytes(volume, state.time_ms) - top)
        return taken > 0 ? [{ volume: volume.id, used: taken, snapshots }] : []
      })
      .sort((a, b) => b.used - a.used)
      .slice(0, largestCount)
    // A new leader keeps the findings about the volumes that it has not measured yet.
    const exceeded = subjects.flatMap(({ volume: { id } }) => {
      const measured = this.#measurements.get(id)
      return (measured ? measured.excess : old.exceeded.find(one => one.volume === id)) ?? []
    })
    const report = { largest, exceeded: exceeded.slice(0, exceededMax) }
    if (roughly(report) === roughly(old)) return
    const isEmpty = largest.length + exceeded.length === 0
    await this.#cluster.change(spaceReports.edit('cluster', () => (isEmpty ? undefined : report)))
  }
}

/**
 * Returns a text that changes whenever a volume's snapshots must be judged again: with its layers,
 * its limit, or the fill of a nearly full pool in steps of 5 %.
 */
function basisOf({ volume: { tree }, limit, pool }: Subject): string {
  const fill = isNearlyFull(pool) ? Math.round(20 * pool!.fill) : 0
  return [tree.epoch, tree.top, tree.snapshots.length, limit, fill].join()
}

/**
 * Returns a text for comparing two reports. It has only two digits of each figure, so that not
 * every write to a volume changes the cluster state.
 */
function roughly(report: SpaceReport): string {
  return JSON.stringify(report, (key, value) =>
    key === 'used' || key === 'snapshots' ? value.toPrecision(2) : value,
  )
}

/**
 * Returns whether a schedule would delete a snapshot in time anyway. Those that wait for a backup, and
 * the members of a group, do not count.
 */
function isScheduled(state: ClusterState, volume: VolumeRecord, snapshot: SnapshotRecord): boolean {
  return schedulesOf(state, volume).some(
    one => one.target === null && !one.group && hasTaken(one, snapshot),
  )
}

/** Returns the scheduled snapshots that nothing depends on, oldest first. `nowMs` is the cluster time. */
function droppableSnapshots(
  state: ClusterState,
  volume: VolumeRecord,
  nowMs: number,
): SnapshotRecord[] {
  if (reservedVolumes(state).has(volume.id)) return []
  const held = heldSnapshots(state)
  const cloned = new Set(state.volumes.map(one => one.parent?.snapshot))
  return snapshotsOf(volume).filter(
    one =>
      isScheduled(state, volume, one) &&
      !isLocked(one, expiryTimeMs(state, nowMs)) &&
      !cloned.has(one.id) &&
      !held.has(`${volume.id}/${one.identity}`) &&
      readersOf(state, one).length === 0,
  )
}
