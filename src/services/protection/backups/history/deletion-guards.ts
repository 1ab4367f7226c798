// The reasons for which the operator cannot delete a backup: a lock, a pin, an export, or a job that uses it.

import { hash } from 'node:crypto'
import { ShoalError } from '../../../../common/errors.ts'
import type { ClusterState } from '../../../../data/state.ts'
import { exportsFrom } from '../../../../state/documents/backup-exports.ts'
import { endRestoreAdvice } from '../../../../state/restore-advice.ts'
import { volumeById } from '../../../../state/sites.ts'
import type { Archive } from '../format/archive.ts'
import type { Entry } from '../format/catalog.ts'
import { fullName, isFrom, type Position } from '../format/layout.ts'
import type { BackupSelector } from './selection.ts'

/**
 * Checks that the backups to be deleted are not protected.
 * @throws ShoalError `refused` if one of `all` from `start` on is locked or pinned.
 */
export async function refuseKept(archive: Archive, start: Position, all: Entry[]): Promise<void> {
  const endMs = await archive.lockedUntil(start)
  if (endMs !== null) {
    const message = `these backups of ${start.volume} are locked until ${new Date(endMs).toISOString()}`
    throw new ShoalError('refused', message, {
      why: `backup target ${archive.name} is immutable`,
      next: `wait until then; the locks are extended while a schedule keeps the backups or they are owed, which ends with: shoal schedule release ${start.volume}`,
    })
  }
  const pinned = all.find(one => isFrom(one, start) && one.isPinned)
  if (!pinned) return
  const name = fullName(archive.name, pinned)
  throw new ShoalError('refused', `backup ${name} is pinned, and would be deleted`, {
    next: `shoal backup pin ${name} --remove`,
  })
}

/** Returns a backup from `start` on that is exported or mounted, if there is one. */
function exportedFrom(state: ClusterState, target: string, start: Position) {
  return exportsFrom(state, target)
    .map(one => one.source)
    .find(source => source.volume === start.volume && isFrom(source, start))
}

/**
 * Checks that the backups to be deleted are not being read.
 * @throws ShoalError `busy` while a backup from `start` on is exported or mounted.
 */
export function refuseExported(state: ClusterState, target: string, start: Position): void {
  const exported = exportedFrom(state, target, start)
  if (exported) throw exportedError(fullName(target, exported))
}

/** Returns the error for a change that an exported backup would not survive. */
export function exportedError(name: string): ShoalError {
  return new ShoalError('busy', `backup ${name} is exported or mounted`, {
    next: `unmount it, or: shoal export delete ${name}`,
  })
}

/**
 * Checks that no job works on the backups to be deleted.
 * @throws ShoalError `busy` while a backup of the volume is being written or restored.
 */
export function refuseInUse(state: ClusterState, { target, volume }: BackupSelector): void {
  const { backups, restores } = state.sites
  const writer = backups.find(
    one => one.target === target && one.current && volumeById(state, one.volume).name === volume,
  )
  const user =
    writer ??
    restores.find(
      ({ source, is_done }) => !is_done && source.target === target && source.volume === volume,
    )
  if (!user) return
  throw new ShoalError(
    'busy',
    `a backup of ${volume} is being ${writer ? 'written' : 'restored'}`,
    {
      next: writer
        ? `wait for it, or abandon it: shoal backup cancel ${volume}`
        : endRestoreAdvice(state, user.volume),
    },
  )
}

/**
 * Returns a digest of the backups that a deletion destroys. `accepted` is that of an earlier dry run.
 * @throws ShoalError `conflict` if it differs, as when a backup has been added to the chain since.
 */
export function deletionPlan(backups: readonly Position[], accepted?: string): string {
  const ids = backups.map(({ volume, chain, sequence }) => `${volume}/${chain}/${sequence}`)
  const plan = hash('sha256', ids.sort().join('\n')).slice(0, 16)
  if (accepted === undefined || accepted === plan) return plan
  throw new ShoalError('conflict', 'the list of backups is not the one that you were shown', {
    why: 'a backup was added or deleted while you were asked; nothing was changed',
    next: 'start over, to see the present list',
  })
}
