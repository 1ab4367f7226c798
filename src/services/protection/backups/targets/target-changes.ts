// Decides what else changes when a backup target is added or replaced. Those writes are part of the
// commit that stores the target, so that no crash can leave them out.

import { formatInterval } from '../../../../common/duration.ts'
import { ShoalError } from '../../../../common/errors.ts'
import type { Command } from '../../../../data/command.ts'
import { type BackupTargetRecord, type ClusterState, isActive } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import { exportsFrom } from '../../../../state/documents/backup-exports.ts'
import { reusedNames } from '../../../../state/documents/backup-records.ts'
import { endRestoreAdvice } from '../../../../state/restore-advice.ts'
import { backupSchedulesIn, scheduleProgress } from '../../../../state/schedules/records.ts'
import { endpointOf, urlOf, volumeById } from '../../../../state/sites.ts'
import type { Archive } from '../format/archive.ts'
import { type BackupId, fullName } from '../format/layout.ts'
import { exportedError } from '../history/deletion-guards.ts'
import { forgetTarget } from '../history/findings.ts'
import { reusedAfterMove } from '../history/reused-names.ts'

/**
 * Reads the place `archive` that `target` is about to get, and returns the function that gives the writes
 * for its commit. That function throws `busy` if the place lacks a backup which is in use.
 */
export async function planConsequences(
  state: ClusterState,
  archive: Archive,
  target: BackupTargetRecord,
): Promise<(now: ClusterState) => Write[]> {
  const { name, place } = target
  const find = (now: ClusterState) => now.sites.targets.find(one => one.name === name)
  const hasSameUrl = (old?: BackupTargetRecord) => old && urlOf(old.place) === urlOf(place)
  const hasMoved = (old?: BackupTargetRecord) =>
    old && !(hasSameUrl(old) && endpointOf(old.place) === endpointOf(place))
  const showsOthers = (old?: BackupTargetRecord) =>
    hasMoved(old) || (old && (old.as_of_ms ?? null) !== target.as_of_ms)
  const found = showsOthers(find(state)) ? await archive.manifests.names('manifests/') : []
  const reused = hasMoved(find(state)) ? await reusedAfterMove(state, archive) : new Map()
  return now => {
    const old = find(now)
    if (showsOthers(old)) refuseLeavingUsed(now, name, found)
    const isStillReused = ({ key }: { key: string }) => reused.has(reusedNames.nameIn(key))
    // The findings on record are about another place.
    const forgotten =
      !old || hasSameUrl(old) ? [] : forgetTarget(now, name).filter(one => !isStillReused(one))
    return [
      ...forgotten,
      ...(old ? shorterLockEvent(old, target) : []),
      ...(hasMoved(old) ? replaceLeftBackups(now, name, found) : []),
    ]
  }
}

/** @throws ShoalError `busy` unless the new place of a target has every backup that an export or a volume reads. */
function refuseLeavingUsed(state: ClusterState, target: string, found: readonly BackupId[]): void {
  const names = new Set(found.map(one => fullName(target, one)))
  const exported = exportsFrom(state, target).map(one => fullName(target, one.source))
  const left = exported.find(one => !names.has(one))
  if (left) throw exportedError(left)
  for (const { source, volume } of state.sites.restores) {
    const backup = fullName(source.target, source)
    const { name, fill } = volumeById(state, volume)
    if (source.target !== target || !fill || names.has(backup)) continue
    throw new ShoalError('busy', `${name} still depends on ${backup}`, {
      why: 'after this change, the target would not have that backup',
      next: endRestoreAdvice(state, volume),
    })
  }
}

/**
 * Makes the schedules back up at once after a target has moved to a place that has only the backups
 * `found`. A job forgets its last backup if that was left behind.
 */
function replaceLeftBackups(
  state: ClusterState,
  target: string,
  found: readonly BackupId[],
): Write[] {
  const names = new Set(found.map(one => one.snapshot))
  const schedulesOf = backupSchedulesIn(state)
  // A running backup starts again in the new place by itself.
  const jobs = state.sites.backups
    .filter(job => job.target === target && !job.current && job.base && !names.has(job.base.name))
    .filter(job => isActive(volumeById(state, job.volume)))
  if (jobs.length === 0) return []
  const groups = new Set(jobs.flatMap(schedulesOf).flatMap(one => (one.group ? one.name : [])))
  const message = `backup target ${target} has moved without its newest backups, so the next ones are full`
  return [
    ...jobs.map(
      ({ volume }): Command => ({
        type: 'change_backup',
        volume,
        target,
        change: { step: 'release' },
      }),
    ),
    ...[...groups].map(name => scheduleProgress.write(state, name, undefined)),
    warning('backup_missing', target, message),
  ]
}

function shorterLockEvent(
  old: BackupTargetRecord,
  { name, lock_ms }: BackupTargetRecord,
): Command[] {
  if (!old.lock_ms || (lock_ms ?? 0) >= old.lock_ms) return []
  const now = lock_ms
    ? `now for ${formatInterval(lock_ms)}`
    : 'now its locks are no longer extended'
  const message = `backup target ${name} was immutable for ${formatInterval(old.lock_ms)}, and ${now}`
  return [warning('backup_lock_reduced', name, message)]
}

function warning(code: string, target: string, message: string): Command {
  return {
    type: 'record_event',
    severity: 'warn',
    code,
    subject: `backup target ${target}`,
    message,
  }
}
