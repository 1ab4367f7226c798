// Checks backups against what the operator was promised: a recent one while the status is OK, retention,
// pins and locks, the choice of the newest, and the content of every restore.
import { formatDuration } from '../../../src/common/duration.ts'
import type { Change, Version } from '../world/bucket.ts'
import type { Commit } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'
import { type ClusterView, deadlineMs, type Ledger } from './ledger.ts'
import { type StoredBackup, StoredBackups } from './stored-backups.ts'

/** The least that is kept of a volume's backups, from the true time `sinceMs` on. */
export interface Retention {
  keepMs: number
  keepMin: number
  sinceMs: number
}

/** What the operator has asked for, and the cluster has acknowledged. Volumes are named by their IDs. */
export interface BackupPromises {
  readonly everyMs: number
  /** Whether the target is immutable. */
  readonly isLocked: boolean
  /** The true time since which each volume is owed a backup in every interval. */
  readonly owed: ReadonlyMap<number, number>
  /** The retentions of each volume, oldest first. The last that has begun applies. */
  readonly retentions: ReadonlyMap<number, readonly Retention[]>
  /** The names of the pinned backups. */
  readonly pins: ReadonlySet<string>
  /** The interval of the verification and the true time of its start, if there is one. */
  readonly verification: { everyMs: number; sinceMs: number } | null
  /** Whether the operator has asked for the deletion of a backup. */
  isReleased(backup: StoredBackup): boolean
}

/** The checker of one target. */
export class BackupChecker {
  readonly stored: StoredBackups
  readonly #referee: Referee
  readonly #ledger: Ledger
  readonly #promises: BackupPromises

  constructor(referee: Referee, ledger: Ledger, promises: BackupPromises) {
    this.stored = new StoredBackups(referee, ledger)
    this.#referee = referee
    this.#ledger = ledger
    this.#promises = promises
  }

  /** Checks that a cluster deletes no object of a backup that must be kept. */
  followBucket(version: Version, change: Change): void {
    if (change === 'added') this.stored.add(version)
    else this.#checkRemoval(version, change)
  }

  #checkRemoval(version: Version, change: Change): void {
    const damage = { atMs: this.#referee.nowMs, isSilent: change === 'corrupted' }
    const lost = this.stored.remove(version, change === 'deleted' ? undefined : damage)
    for (const backup of change === 'deleted' ? lost : []) {
      const reason = this.#reasonToKeep(backup)
      if (reason) this.#referee.fail('retention', `${describe(backup)} was deleted, but ${reason}`)
    }
  }

  /** Checks the content of a volume whose restore a commit has completed. */
  followCommit(cluster: ClusterView, { command, before, after }: Commit): void {
    if (command.type !== 'change_restore' || command.change.step !== 'advance') return
    const { source, in_place } = before.sites.restores.find(one => one.volume === command.volume)!
    if (!command.change.is_done || command.change.missing.length > 0 || in_place?.result) return
    const volume = after.volumes.find(one => one.id === command.volume)!
    const content = cluster.storage.content(after, volume)
    const wanted = this.stored.all.find(one => one.capture.name === source.snapshot)?.capture
      .content
    if (content !== wanted)
      this.#referee.fail('restore-differs', `${volume.name} has ${content} instead of ${wanted}`)
  }

  /** Checks that a restore of "the newest" has chosen none older than `newest`, which existed before. */
  checkChoice(chosen: string, newest: StoredBackup): void {
    const found = this.stored.all.find(one => chosen.endsWith(`@${one.capture.name}`))
    if (!newest.isIntact || (found && found.capture.order >= newest.capture.order)) return
    this.#referee.fail(
      'order',
      `${chosen} was taken for the newest, but ${describe(newest)} is newer`,
    )
  }

  /** Checks the promises, while the status is OK. */
  checkPromises(): void {
    const { nowMs } = this.#referee
    const { owed, everyMs, isLocked } = this.#promises
    const fromMs = nowMs - deadlineMs(everyMs)
    for (const [volume, sinceMs] of owed) {
      const own = this.stored.all.filter(one => one.capture.volume === volume)
      const recent = own.filter(one => one.capture.takenMs >= fromMs)
      if (sinceMs < fromMs && !recent.some(one => one.isIntact || this.#isExcused(one))) {
        const last = own.findLast(one => one.isIntact)
        const age = last
          ? `is ${formatDuration(nowMs - last.capture.takenMs)} old`
          : 'does not exist'
        this.#referee.fail('backup-owed', `the last intact backup of volume ${volume} ${age}`)
      }
      const lockedFromMs = Math.max(sinceMs, this.#retentionOf(volume)?.sinceMs ?? Infinity)
      const kept = own.filter(one => one.isIntact && one.capture.takenMs >= lockedFromMs)
      for (const backup of isLocked ? kept : []) {
        const reason = this.stored.lockEndMs(backup) <= nowMs && this.#reasonToKeep(backup)
        if (reason)
          this.#referee.fail('backup-unlocked', `${describe(backup)} is not locked, but ${reason}`)
      }
    }
  }

  /**
   * A cluster cannot know of damage before its next backup. It cannot know of silent damage before a
   * verification. Nor does it owe a backup that the operator has deleted.
   */
  #isExcused(backup: StoredBackup): boolean {
    const { damage, capture } = backup
    const { verification } = this.#promises
    if (!damage) return this.#promises.isReleased(backup)
    if (!damage.isSilent || !verification) return damage.isSilent || damage.atMs >= capture.takenMs
    const knownFromMs =
      Math.max(damage.atMs, verification.sinceMs) + deadlineMs(verification.everyMs)
    return this.#referee.nowMs < knownFromMs
  }

  #retentionOf(volume: number): Retention | undefined {
    return this.#promises.retentions
      .get(volume)
      ?.findLast(one => one.sinceMs <= this.#referee.nowMs)
  }

  #reasonToKeep(backup: StoredBackup): string | null {
    const { volume, name, takenMs, order } = backup.capture
    const retention = this.#retentionOf(volume)
    if (this.#promises.pins.has(name)) return 'it is pinned'
    if (!retention || this.#promises.isReleased(backup)) return null
    // A newer backup with damage that the cluster cannot know of counts as one.
    const newer = this.stored.all.filter(
      one => one.capture.volume === volume && one.capture.order > order,
    )
    const count = newer.filter(one => one.isIntact || one.damage).length
    if (count < retention.keepMin) return `only ${count} newer ones exist`
    // Each correction of the time can count as one interval (docs/internals/time.md).
    const ageMs = this.#referee.nowMs - takenMs
    const isYoung = ageMs < retention.keepMs - this.#ledger.corrections * this.#promises.everyMs
    return isYoung ? `it is only ${formatDuration(ageMs)} old` : null
  }
}

function describe({ manifest, capture }: StoredBackup): string {
  return `${manifest.volume}@${capture.name}`
}
