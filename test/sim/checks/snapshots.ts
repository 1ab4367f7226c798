// Checks that snapshots and deleted volumes last as long as was promised, by the true time, and that a
// scheduled snapshot is recent while the status is OK.
import { formatDuration } from '../../../src/common/duration.ts'
import { isIntact, type SnapshotRecord, snapshotsOf } from '../../../src/data/state.ts'
import type { Commit } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'
import { type ClusterView, deadlineMs, inFlightMs, type Ledger } from './ledger.ts'

/** What the operator has asked for, and the cluster has acknowledged. Volumes are named by their IDs. */
export interface SnapshotPromises {
  readonly everyMs: number
  /** The true time since which each volume is owed a snapshot in every interval. */
  readonly owed: ReadonlyMap<number, number>
  /** The number of scheduled snapshots that every schedule keeps. */
  readonly keepCount: number
  /** The IDs of the snapshots whose deletion was requested. */
  readonly released: ReadonlySet<number>
}

/** The true times until which a snapshot is locked, and until which it does not expire. */
interface Terms {
  lockEndMs: number
  keepEndMs: number
}

/** The checker of one cluster's snapshots. */
export class SnapshotChecker {
  readonly #referee: Referee
  readonly #ledger: Ledger
  readonly #promises: SnapshotPromises
  readonly #terms = new Map<number, Terms>()
  /** The true time until which each deleted volume stays in the recycle bin. */
  readonly #binEndsMs = new Map<number, number>()
  /** The snapshots that a user has deleted, with the true times of that. */
  readonly #deleted: { volume: number; snapshot: SnapshotRecord; atMs: number }[] = []

  constructor(referee: Referee, ledger: Ledger, promises: SnapshotPromises) {
    this.#referee = referee
    this.#ledger = ledger
    this.#promises = promises
  }

  followCommit({ commands, before, after }: Commit): void {
    const { nowMs } = this.#referee
    for (const volume of after.volumes) {
      if (volume.recycled && !before.volumes.some(one => one.id === volume.id && one.recycled))
        this.#binEndsMs.set(volume.id, nowMs + after.settings.volume_retention_ms)
      for (const one of volume.tree.snapshots)
        if (!this.#terms.has(one.id)) this.#terms.set(one.id, termsOf(one, nowMs))
    }
    for (const volume of before.volumes.filter(isIntact)) {
      const now = after.volumes.find(one => one.id === volume.id && isIntact(one))
      const left = now ? snapshotsOf(now) : []
      for (const one of snapshotsOf(volume).filter(({ id }) =>
        left.every(kept => kept.id !== id),
      )) {
        // A deletion that overtakes the schedule's own has the same result as one just after it.
        const overtaking = this.#deleted.filter(
          other =>
            other.volume === volume.id &&
            other.snapshot.id > one.id &&
            nowMs < other.atMs + inFlightMs,
        )
        const counted = [...left, ...overtaking.map(other => other.snapshot)]
        const reason = this.#reasonToKeep(one, now ? counted : null)
        if (this.#promises.released.has(one.id))
          this.#deleted.push({ volume: volume.id, snapshot: one, atMs: nowMs })
        if (reason)
          this.#referee.fail(
            'snapshot-retention',
            `${volume.name}@${one.name} is gone, but ${reason}`,
          )
      }
      const earlyMs = (this.#binEndsMs.get(volume.id) ?? 0) - nowMs
      if (commands.some(one => one.type === 'expire_volume') && !now && earlyMs > 0)
        this.#referee.fail(
          'bin-retention',
          `${volume.name} expired ${formatDuration(earlyMs)} early`,
        )
    }
  }

  /** Checks the promises, while the status is OK. */
  checkPromises({ state }: ClusterView): void {
    const { nowMs } = this.#referee
    const fromMs = nowMs - deadlineMs(this.#promises.everyMs)
    for (const [id, sinceMs] of this.#promises.owed) {
      const volume = state.volumes.find(one => one.id === id)!
      const isRecent = (one: SnapshotRecord) =>
        this.#ledger.captures.get(one.identity)!.takenMs >= fromMs
      if (sinceMs < fromMs && !snapshotsOf(volume).some(isRecent))
        this.#referee.fail('snapshot-owed', `${volume.name} has missed two scheduled snapshots`)
    }
  }

  /** `left` are the other snapshots of its volume, or null if that is gone too. */
  #reasonToKeep(snapshot: SnapshotRecord, left: SnapshotRecord[] | null): string | null {
    const { nowMs } = this.#referee
    const { lockEndMs, keepEndMs } = this.#terms.get(snapshot.id)!
    if (nowMs < lockEndMs) return `it is locked for another ${formatDuration(lockEndMs - nowMs)}`
    if (!left || this.#promises.released.has(snapshot.id)) return null
    if (snapshot.schedule_ms === null) return nowMs < keepEndMs ? 'it has not expired' : null
    const { everyMs, keepCount } = this.#promises
    const scheduled = left.filter(one => one.schedule_ms !== null)
    // A schedule keeps the first snapshot of each period.
    if (scheduled.some(one => one.id < snapshot.id && shareAPeriod(one, snapshot, everyMs)))
      return null
    const newer = scheduled.filter(one => one.id > snapshot.id).length
    return newer < keepCount ? `only ${newer} newer ones exist` : null
  }
}

/** A week begins with the epoch, or on Monday by the calendar. */
function shareAPeriod(one: SnapshotRecord, other: SnapshotRecord, everyMs: number): boolean {
  const periodOf = (ms: number, startMs: number) => Math.floor((ms - startMs) / everyMs)
  return [0, Date.UTC(1970, 0, 5)].some(
    startMs => periodOf(one.created_ms, startMs) === periodOf(other.created_ms, startMs),
  )
}

function termsOf(
  { created_ms, locked_until_ms, expires_ms }: SnapshotRecord,
  nowMs: number,
): Terms {
  const endOf = (ms: number) => nowMs + ms - created_ms
  return { lockEndMs: endOf(locked_until_ms ?? 0), keepEndMs: endOf(expires_ms ?? Infinity) }
}
