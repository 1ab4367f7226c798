// Checks backups against what the operator was promised: a recent one while the status is OK, retention,
// pins and locks, the choice of the newest, and the content of every restore.
import { formatDuration } from '../../../src/common/duration.ts'
import type { Change, Version } from '../world/bucket.ts'
import { type Commit, completedRestores } from '../world/cluster.ts'
import type { Referee } from '../world/world.ts'
import { type ClusterView, deadlineMs, type Ledger } from './ledger.ts'
import { type StoredBackup, StoredBackups } from './stored-backups.ts'

/** The least that is kept of a volume's backups, from the true time `sinceMs` on. */
export interface Retention {
  keepMs: number
  keepMin: number
  sinceMs: number
}

/** A retention that has been replaced, and still applies until the true time `untilMs`. */
export interface Delayed extends Retention {
  volume: number
  untilMs: number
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
  readonly delayed: readonly Delayed[]
  /** The true time until which the backups of each deleted volume stay locked. */
  readonly deleted: ReadonlyMap<number, number>
  /** The pinned backups, as `describe` names them. */
  readonly pins: ReadonlySet<string>
  /** The names of the snapshots of the backups that the operator has taken by hand. */
  readonly manual: ReadonlySet<string>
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
  /** For each restored volume, the volumes whose history it continues (docs/internals/backups.md). */
  readonly #ancestors = new Map<number, number[]>()

  constructor(referee: Referee, ledger: Ledger, promises: BackupPromises) {
    this.stored = new StoredBackups(referee, ledger)
    this.#referee = referee
    this.#ledger = ledger
    this.#promises = promises
  }

  /** Checks that a cluster deletes no object of a backup that must be kept. */
  followBucket(version: Version, change: Change): void {
    if (change === 'added') this.#checkBase(this.stored.add(version))
    else this.#checkRemoval(version, change)
  }

  /** A listing shows whether the earlier objects exist, so a new backup never builds on a known gap. */
  #checkBase(backup: StoredBackup | undefined): void {
    if (backup?.damage && !backup.damage.isSilent && backup.damage.atMs < backup.capture.takenMs)
      this.#referee.fail(
        'base-damaged',
        `${describe(backup)} builds on a backup that lacks an object`,
      )
  }

  #checkRemoval(version: Version, change: Change): void {
    const damage = { atMs: this.#referee.nowMs, isSilent: change === 'corrupted' }
    const lost = this.stored.remove(version, change === 'deleted' ? undefined : damage)
    for (const backup of change === 'deleted' ? lost : []) {
      const { manual } = this.#promises
      const isManual = manual.has(backup.capture.name) && !this.#promises.isReleased(backup)
      const reason = isManual ? 'it was taken by hand' : this.#reasonToKeep(backup)
      if (reason) this.#referee.fail('retention', `${describe(backup)} was deleted, but ${reason}`)
    }
  }

  /** Checks the content of a volume whose restore a commit has completed. */
  followCommit(cluster: ClusterView, commit: Commit): void {
    for (const { id, missing } of completedRestores(commit))
      if (missing.length === 0) this.#checkRestored(cluster, id, commit)
  }

  #checkRestored(cluster: ClusterView, id: number, { before, after }: Commit): void {
    const { source, in_place } = before.sites.restores.find(one => one.volume === id)!
    if (in_place?.result) return
    const volume = after.volumes.find(one => one.id === id)!
    const content = cluster.storage.content(after, volume)
    const { content: wanted, volume: origin } = this.stored.all.find(
      one => one.capture.name === source.snapshot && one.manifest.volume === source.volume,
    )!.capture
    this.#ancestors.set(volume.id, [...this.#historyOf(volume.id), ...this.#historyOf(origin)])
    if (content !== wanted)
      this.#referee.fail('restore-differs', `${volume.name} has ${content} instead of ${wanted}`)
  }

  /** Checks that a restore of "the newest" has chosen none older than `newest`, which existed before. */
  checkChoice(chosen: string, newest: StoredBackup): void {
    const found = this.stored.all.find(one => chosen.endsWith(`/${describe(one)}`))
    if (!newest.isIntact || (found && found.capture.order >= newest.capture.order)) return
    this.#referee.fail(
      'order',
      `${chosen} was taken for the newest, but ${describe(newest)} is newer`,
    )
  }

  /** Checks that a restore of "the newest" has not passed from an earlier volume of `name` to a new one. */
  checkHistory(chosen: string, name: string): void {
    const filed = this.stored.all.filter(one => one.manifest.volume === name)
    const found = filed.find(one => chosen.endsWith(`@${one.capture.name}`))
    const earlier = filed.find(
      one => one.isIntact && found && one.capture.volume < found.capture.volume,
    )
    if (earlier)
      this.#referee.fail(
        'name-reused',
        `${chosen} is of a new volume, and displaces ${describe(earlier)}`,
      )
  }

  /** Checks that no obligation is broken, while the status is OK. */
  checkPromises(): void {
    const { nowMs } = this.#referee
    const { owed, deleted, everyMs } = this.#promises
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
      this.#checkLocks(volume, sinceMs)
    }
    for (const [volume, untilMs] of deleted) if (nowMs < untilMs) this.#checkLocks(volume, 0)
  }

  #checkLocks(volume: number, sinceMs: number): void {
    if (!this.#promises.isLocked) return
    const fromMs = Math.max(sinceMs, this.#retentionOf(volume)?.sinceMs ?? Infinity)
    const own = this.stored.all.filter(one => one.capture.volume === volume && one.isIntact)
    for (const backup of own.filter(one => one.capture.takenMs >= fromMs)) {
      const isOpen = this.stored.lockEndMs(backup) <= this.#referee.nowMs
      const reason = isOpen && this.#reasonToKeep(backup)
      if (reason)
        this.#referee.fail('backup-unlocked', `${describe(backup)} is not locked, but ${reason}`)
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

  #historyOf(volume: number): number[] {
    return this.#ancestors.get(volume) ?? [volume]
  }

  #retentionOf(volume: number): Retention | undefined {
    return this.#promises.retentions
      .get(volume)
      ?.findLast(one => one.sinceMs <= this.#referee.nowMs)
  }

  #reasonToKeep(backup: StoredBackup): string | null {
    const { volume } = backup.capture
    if (this.#promises.pins.has(describe(backup))) return 'it is pinned'
    if (this.#promises.isReleased(backup)) return null
    const isInForce = (one: Delayed) => one.volume === volume && this.#referee.nowMs < one.untilMs
    const all = [this.#retentionOf(volume) ?? [], this.#promises.delayed.filter(isInForce)].flat()
    return all.map(one => this.#keepsFor(one, backup)).find(Boolean) ?? null
  }

  #keepsFor(
    retention: Retention,
    { capture: { volume, takenMs, order } }: StoredBackup,
  ): string | null {
    // A newer backup with damage that the cluster cannot know of counts as one.
    const newer = this.stored.all.filter(
      one => this.#historyOf(one.capture.volume).includes(volume) && one.capture.order > order,
    )
    const count = newer.filter(one => one.isIntact || one.damage).length
    if (count < retention.keepMin) return `only ${count} newer ones exist`
    // Each correction of the time can count as one interval (docs/internals/time.md).
    const ageMs = this.#referee.nowMs - takenMs
    const isYoung = ageMs < retention.keepMs - this.#ledger.corrections * this.#promises.everyMs
    return isYoung ? `it is only ${formatDuration(ageMs)} old` : null
  }
}

/** Returns `VOLUME@SNAPSHOT`. A job that is repeated after a rename stores one snapshot under two names. */
export function describe({ manifest, capture }: StoredBackup): string {
  return `${manifest.volume}@${capture.name}`
}
