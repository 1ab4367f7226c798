// Finds and shows the records of backup targets, and makes the writes that store one.

import { isDeepStrictEqual } from 'node:util'
import type { Static } from 'typebox'
import { ShoalError } from '../../../../common/errors.ts'
import type { Command } from '../../../../data/command.ts'
import type { BackupTargetRecord, ClusterState } from '../../../../data/state.ts'
import { upkeeps } from '../../../../state/documents/backup-records.ts'
import { lockInForceMs } from '../../../../state/schedules/obligations.ts'
import { endpointOf, urlOf } from '../../../../state/sites.ts'
import { startDefaultVerification } from './default-verification.ts'
import type { TargetSchema } from './schemas.ts'
import { copiesOf, type KeyCopies, storeCopies } from './target-secrets.ts'
import { type KeyChoice, markDeclined } from './unencrypted-targets.ts'

/** A target without its secrets. */
export type TargetView = Static<typeof TargetSchema>

/**
 * Returns the record of the backup target `name`.
 * @throws ShoalError `not_found`.
 */
export function findTarget({ sites }: ClusterState, name: string): BackupTargetRecord {
  const target = sites.targets.find(one => one.name === name)
  if (target) return target
  throw new ShoalError('not_found', `backup target ${name} does not exist`, {
    next: 'list the targets: shoal backup status',
  })
}

/** Returns a target without a key. @throws ShoalError `not_found`; `refused` if the target has a key. */
export function findUnencrypted(state: ClusterState, name: string): BackupTargetRecord {
  const target = findTarget(state, name)
  if (!target.is_encrypted) return target
  throw new ShoalError('refused', `backup target ${name} already has a key`, {
    next: 'to change that, add it again with --replace and another prefix',
  })
}

/** Returns a target as the API shows it. */
export function targetView(state: ClusterState, target: BackupTargetRecord): TargetView {
  const { name, place, is_encrypted, lock_ms, as_of_ms } = target
  const locks = lockInForceMs(state, target) && upkeeps.get(state, name)?.locks
  return {
    name,
    url: urlOf(place),
    endpoint: endpointOf(place),
    region: place.type === 's3' ? place.region : null,
    encrypted: is_encrypted,
    lock_ms: lock_ms ?? null,
    locked_until: locks ? new Date(locks.until_ms).toISOString() : null,
    as_of: typeof as_of_ms === 'number' ? new Date(as_of_ms).toISOString() : null,
  }
}

/**
 * Returns the writes that store a target. A new one gets the default verification, unless it shows
 * a past time.
 */
export function recordWrites(
  state: ClusterState,
  target: BackupTargetRecord,
  copies: KeyCopies | undefined,
  { encrypt }: KeyChoice,
  keptAs?: string,
): Command[] {
  const { name, as_of_ms } = target
  const isNew = state.sites.targets.every(one => one.name !== name)
  const verification = isNew && as_of_ms === null ? startDefaultVerification(state, name) : []
  const isChosen = isNew || target.is_encrypted || encrypt === false
  const choice = isChosen ? [markDeclined(state, name, encrypt === false)] : []
  const kept = keptAs === undefined ? [] : keepAs(state, name, keptAs)
  return [
    { type: 'set_backup_target', target },
    storeCopies(state, name, copies),
    ...verification,
    ...rewindVerification(state, target),
    ...choice,
    ...kept,
  ]
}

/** Returns the commands that restart a verification under way, if its target gets another place. */
function rewindVerification(state: ClusterState, { name, place }: BackupTargetRecord): Command[] {
  const isUnderWay = state.sites.verifications.some(one => one.target === name && one.position)
  if (!isUnderWay || isDeepStrictEqual(findTarget(state, name).place, place)) return []
  return [{ type: 'change_verification', target: name, change: { step: 'advance', position: '' } }]
}

/** Returns the commands that keep the unencrypted target `name` as `keptAs`, while it is replaced. */
function keepAs(state: ClusterState, name: string, keptAs: string): Command[] {
  // `Secrets.store` saves again after a rotation of the authority.
  if (findTarget(state, name).is_encrypted) return []
  if (state.sites.targets.some(one => one.name === keptAs)) {
    throw new ShoalError('exists', `backup target ${keptAs} already exists`, {
      next: `its name is needed for the earlier backups: shoal backup target remove ${keptAs}`,
    })
  }
  const target = { ...findTarget(state, name), name: keptAs }
  return [
    { type: 'set_backup_target', target },
    storeCopies(state, keptAs, copiesOf(state, name)),
    markDeclined(state, keptAs, true),
  ]
}
