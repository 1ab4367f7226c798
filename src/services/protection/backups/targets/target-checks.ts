// Checks a new backup target against the other targets, its schedules and its own content.

import { systemClock } from '../../../../common/clock.ts'
import { formatInterval } from '../../../../common/duration.ts'
import { ShoalError } from '../../../../common/errors.ts'
import {
  type BackupPlace,
  type BackupTargetRecord,
  type ClusterState,
  isEncrypted,
} from '../../../../data/state.ts'
import { backupJobs, hasWork } from '../../../../state/backup-queue.ts'
import { allSchedules } from '../../../../state/schedules/records.ts'
import { volumeById } from '../../../../state/sites.ts'
import { isSamePlace, type NewPlace } from '../../../buckets/places.ts'
import { refuseLongLock } from '../../../volume/snapshots/guards.ts'
import type { Archive } from '../format/archive.ts'
import { pastError } from '../format/versions.ts'
import type { KeyChoice } from './unencrypted-targets.ts'

/** A client that names the present time may have a clock that is this far ahead. */
const clockSkewMs = 60_000

/** A target to add. */
export interface NewTarget extends NewPlace, KeyChoice {
  name: string
  replace: boolean
  /** Allows a replacement that discards the key of the earlier backups. */
  forget_key?: boolean
  /**
   * Makes the backups immutable for this time after each backup that still keeps them. By default, a bucket
   * keeps the time of the target that it replaces.
   */
  lock_ms?: number | null
  /** Makes the target a read-only view of its bucket at this time, in RFC 3339 format. */
  as_of?: string
}

/** Returns the lock and the past time of a new target. @throws ShoalError `usage`. */
export function parseVersioning(
  state: ClusterState,
  place: BackupPlace,
  { lock_ms, as_of }: NewTarget,
  replaced: BackupTargetRecord | undefined,
) {
  if (!lock_ms && as_of === undefined) {
    // New credentials must not end the protection.
    const isInherited = lock_ms === undefined && place.type === 's3'
    return { lock_ms: isInherited ? (replaced?.lock_ms ?? null) : null, as_of_ms: null }
  }
  if (place.type !== 's3' || (lock_ms && as_of !== undefined)) {
    throw new ShoalError(
      'usage',
      '--immutable-for and --as-of need a bucket, and exclude each other',
      {
        next: 'use one of them, with an address such as s3://BUCKET/PREFIX',
      },
    )
  }
  refuseLongLock(state, lock_ms ?? null)
  if (as_of === undefined) return { lock_ms: lock_ms!, as_of_ms: null }
  const as_of_ms = /^\d{4}-\d\d-\d\d(T.*(Z|[+-]\d\d:\d\d))?$/.test(as_of)
    ? Date.parse(as_of)
    : Number.NaN
  if (as_of_ms > systemClock.nowMs() + clockSkewMs) {
    throw new ShoalError('usage', `${as_of} is in the future`, {
      why: 'the target would show everything that is deleted or overwritten until then',
      next: 'check the date and the zone of --as-of',
    })
  }
  if (as_of_ms >= 0) return { lock_ms: null, as_of_ms }
  throw new ShoalError('usage', `invalid time "${as_of}"`, {
    next: 'use a time with its zone, such as 2030-01-31T14:00:00Z',
  })
}

/** Refuses a name or a place that another target has, and the loss of a key. */
export function refuseTakenPlace(
  state: ClusterState,
  wanted: NewTarget,
  place: BackupPlace,
  asOfMs: number | null,
): void {
  const { name } = wanted
  const { targets } = state.sites
  const replaced = targets.find(one => one.name === name)
  if (replaced && !wanted.replace) {
    throw new ShoalError('exists', `backup target ${name} already exists`, {
      next: 'to change its address or its credentials, repeat the command with --replace',
    })
  }
  const twin = targets.find(
    one => one.name !== name && (one.as_of_ms ?? null) === asOfMs && isSamePlace(one.place, place),
  )
  if (twin)
    throw new ShoalError('exists', `${wanted.url} is backup target ${twin.name}`, {
      next: 'use that one, or choose another prefix',
    })
  if (wanted.key === null) refuseDroppingKey(state, name)
}

/** Checks the key, marks an unused place as a target, and refuses a past time that shows no backup. */
export async function checkContent(archive: Archive, { url, as_of }: NewTarget): Promise<void> {
  if (as_of === undefined) return archive.marker.check(true)
  if ((await archive.manifests.names('manifests/')).length > 0) {
    await archive.marker.check(true)
    if ((await archive.backups(null)).length > 0) return
  }
  throw new ShoalError('not_found', `${url} had no backups at ${as_of}`, {
    next: 'choose another time; only a bucket with versioning or object lock keeps deleted objects',
  })
}

/**
 * Checks that new backups can go to a target.
 * @throws ShoalError `refused` unless the target takes backups, at the interval `everyMs` if there
 * is one.
 */
export function refuseUnfit(
  { name, as_of_ms, lock_ms }: BackupTargetRecord,
  everyMs: number | null,
): void {
  if (typeof as_of_ms === 'number') throw pastError(as_of_ms)
  if (!lock_ms || everyMs === null || everyMs < lock_ms) return
  throw new ShoalError('refused', `the locks of ${name} would be shorter than the interval`, {
    why: `they last ${formatInterval(lock_ms)}, so they would end before a missing backup is reported`,
    next: 'use a shorter --every, or add the target again with --replace and a longer --immutable-for',
  })
}

/**
 * Refuses new settings of a target that do not suit its schedules. Those were accepted for the old
 * lock, and for a target that takes backups.
 */
export function refuseUnfitReplacement(
  state: ClusterState,
  old: BackupTargetRecord,
  target: BackupTargetRecord,
): void {
  if ((old.lock_ms ?? null) === target.lock_ms && target.as_of_ms === null) return
  const schedules = allSchedules(state).filter(one => one.target === old.name)
  for (const { every_ms } of schedules) refuseUnfit(target, every_ms)
}

/**
 * Refuses to remove the key of a target that gets backups of encrypted volumes. Those jobs were
 * accepted without `--decrypt` because the target has a key.
 */
function refuseDroppingKey(state: ClusterState, name: string): void {
  if (!state.sites.targets.some(one => one.name === name && one.is_encrypted)) return
  const jobs = backupJobs(state).filter(
    job => job.target === name && (job.schedule || hasWork(state, job)),
  )
  const owners = allSchedules(state).flatMap(one => (one.target === name && one.owner) || [])
  const exposed = [...jobs.map(job => job.volume), ...owners]
    .map(id => volumeById(state, id))
    .find(isEncrypted)
  if (!exposed) return
  const message = `${exposed.name} is encrypted, but its next backups in ${name} would not be`
  throw new ShoalError('refused', message, {
    why: 'the target has a key, and its replacement has none',
    next: `add --key-file, or first end those backups: shoal schedule remove ${name}/${exposed.name}`,
  })
}
