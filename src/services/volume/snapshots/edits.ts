// Implements `shoal snapshot set`. The cluster enforces the rules
// (docs/internals/snapshots.md, rule S22); these functions add those of schedules and backups.

import { ShoalError } from '../../../common/errors.ts'
import { scheduleLabel } from '../../../common/labels.ts'
import { checkName } from '../../../common/names.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { Command } from '../../../data/command.ts'
import { requireLevel } from '../../../data/level.ts'
import { type ClusterState, expiryTimeMs, snapshotsOf } from '../../../data/state.ts'
import { backupsOfVolume } from '../../../state/backup-queue.ts'
import { refuseIfReceiving } from '../../../state/exports/transfer-exports.ts'
import { isLocked, lockedError } from '../../../state/locks.ts'
import { findSnapshot, fullName, type OwnedSnapshot, volumeWithId } from '../../../state/lookups.ts'
import { refuseLongLock, refuseRepeated, refuseUndeletable } from './guards.ts'
import { type SnapshotView, snapshotViews } from './snapshot-view.ts'

/** Parameters of `shoal snapshot set`. Both times count from now. */
export interface SnapshotChanges {
  snapshots: string[]
  /** The time after which the snapshots are deleted, or null if they are to stay. */
  keep_ms?: number | null | undefined
  /** The time for which they cannot be deleted. */
  lock_ms?: number | undefined
}

/** The service that changes existing snapshots. */
export class SnapshotEdits {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /**
   * Changes the expiry of snapshots or locks them, all or none.
   * @throws ShoalError `refused` if a lock would become shorter or too long; `busy` if a backup needs one.
   */
  async set({ snapshots, keep_ms, lock_ms }: SnapshotChanges): Promise<SnapshotView[]> {
    refuseRepeated(snapshots)
    if (keep_ms === undefined && lock_ms === undefined)
      throw new ShoalError('usage', 'nothing to change', { next: 'add --keep or --lock-for' })
    return this.#cluster.change(async state => {
      const all = snapshots.map(name => findEditable(state, name))
      const nowMs = await this.#cluster.nowMs()
      if (keep_ms !== null || lock_ms !== undefined) refuseUnsetClock(state)
      const writes = all.flatMap(owned => [
        ...(keep_ms === undefined ? [] : expiryCommands(state, owned, keep_ms)),
        ...(lock_ms === undefined ? [] : [lockCommand(state, owned, lock_ms, nowMs)]),
      ])
      return { writes, reply: ({ state }) => all.map(one => viewIn(state, one)) }
    })
  }

  /**
   * Renames a snapshot. One that a schedule has taken leaves that schedule, and so stays.
   * @throws ShoalError `exists`; `refused` if it is locked; `busy` if it is attached, or a backup needs it.
   */
  async rename(name: string, to: string): Promise<SnapshotView> {
    checkName('snapshot', to)
    return this.#cluster.change(async state => {
      const owned = findEditable(state, name)
      const { volume, snapshot } = owned
      const reply = (commit: { state: ClusterState }) => viewIn(commit.state, owned)
      if (snapshot.name === to) return { writes: [], reply }
      if (snapshotsOf(volume).some(one => one.name === to))
        throw new ShoalError('exists', `snapshot ${volume.name}@${to} already exists`, {
          next: 'choose another name',
        })
      const nowMs = await this.#cluster.nowMs()
      if (isLocked(snapshot, expiryTimeMs(state, nowMs)))
        throw lockedError(state, owned, 'a lock protects the name of its snapshot')
      refuseUndeletable(state, owned, { nowMs, force: false })
      refuseBaseOfBackup(state, owned)
      const isScheduled = snapshot.schedule_ms !== null || scheduleLabel in snapshot.labels
      const writes: Command[] = [
        { type: 'rename_snapshot', volume: volume.id, snapshot: snapshot.id, name: to },
        ...(isScheduled ? expiryCommands(state, owned, null) : []),
      ]
      return { writes, reply }
    })
  }
}

function findEditable(state: ClusterState, name: string): OwnedSnapshot {
  requireLevel(state, 6, 'changing a snapshot')
  const owned = findSnapshot(state, name)
  const { volume, snapshot } = owned
  refuseIfReceiving(state, volume)
  if (!backupsOfVolume(state, volume.id).some(one => one.snapshot?.id === snapshot.id)) return owned
  throw new ShoalError('busy', `${name} is waiting for its backup`, {
    next: 'retry when that has finished: shoal backup status',
  })
}

/** A later correction of the time could not tell a new deadline from an old one, and would shorten it. */
function refuseUnsetClock({ clock }: ClusterState): void {
  if (clock.suspended_ms === null) return
  throw new ShoalError('unavailable', 'the clocks disagree with the cluster time', {
    why: 'a lock or an expiry that is set now could end early',
    next: 'settle that first: shoal cluster time',
  })
}

/** The next backup releases its base, which then expires whatever the operator has set. */
function refuseBaseOfBackup(state: ClusterState, owned: OwnedSnapshot): void {
  const { volume, snapshot } = owned
  const job = state.sites.backups.find(
    one => one.volume === volume.id && one.base?.identity === snapshot.identity,
  )
  if (!job) return
  throw new ShoalError('busy', `${fullName(owned)} belongs to the backups to ${job.target}`, {
    why: 'the next backup builds on it, and then deletes it',
    next: `to keep its content, lock it, or: shoal volume clone ${fullName(owned)} NEW`,
  })
}

/** Returns the commands after which nothing but the new expiry deletes a snapshot. */
function expiryCommands(
  state: ClusterState,
  owned: OwnedSnapshot,
  keep_ms: number | null,
): Command[] {
  refuseBaseOfBackup(state, owned)
  const ids = { volume: owned.volume.id, snapshot: owned.snapshot.id }
  return [
    { type: 'set_snapshot_expiry', ...ids, keep_ms },
    { type: 'set_labels', ...ids, changes: { [scheduleLabel]: null } },
  ]
}

function lockCommand(
  state: ClusterState,
  owned: OwnedSnapshot,
  lock_ms: number,
  nowMs: number,
): Command {
  refuseLongLock(state, lock_ms)
  if (isLocked(owned.snapshot, nowMs + lock_ms))
    throw lockedError(state, owned, 'a lock can only be extended')
  return { type: 'lock_snapshot', volume: owned.volume.id, snapshot: owned.snapshot.id, lock_ms }
}

function viewIn(state: ClusterState, { volume, snapshot }: OwnedSnapshot): SnapshotView {
  return snapshotViews(state, [volumeWithId(state, volume.id)!], one => one.id === snapshot.id)[0]!
}
