// The records of all schedules, and the volumes and snapshots that belong to them
// (docs/internals/backups.md). A schedule stores a selector, so everything here is a function of the
// cluster state.

import type { Timing } from '../../common/calendar.ts'
import { formatInterval } from '../../common/duration.ts'
import { isScratch, matchesLabels, scheduleLabel } from '../../common/labels.ts'
import { isUnfinishedImport } from '../../common/unfinished-imports.ts'
import type { Command, DocumentWrite } from '../../data/command.ts'
import { Collection, writeCommands } from '../../data/documents.ts'
import {
  type BackupJobRecord,
  type ClusterState,
  isActive,
  isEncrypted,
  isIntact,
  policyName,
  type SnapshotRecord,
  type VolumeRecord,
} from '../../data/state.ts'
import { isDisposable } from '../documents/disposable.ts'
import { volumeWithId } from '../lookups.ts'
import { hasUnacceptedGaps, reservedVolumes, volumeById } from '../sites.ts'
import { avoidsTenants, reaches } from './project-reach.ts'
import { resetSchedules } from './resets.ts'

/**
 * The most volumes in a group, which is the same as for a mirror. All of them pause their writes
 * together.
 */
export const groupVolumesMax = 256

/** A schedule of snapshots, or of backups if it has a `target`. Times are in ms. */
export interface NamedSchedule extends Timing {
  name: string
  /**
   * For a volume's own schedule, the ID of that volume. Its name then comes from `ownScheduleName`, and is
   * unique only for that volume.
   */
  owner?: number
  /** Selectors of the form `KEY` or `KEY=VALUE`, which must all match. */
  labels: string[]
  /** The name of the policy that a volume must have. */
  policy: string | null
  /** The IDs of which a volume must have one. */
  volume_ids?: number[]
  /** The volumes of tenants that it may select, because it did so before the upgrade to release 3.0. */
  kept_ids?: number[]
  /** The project whose volumes the schedule selects. Release 1.1 has not written the field. */
  project?: string | null
  /**
   * Whether backups by a selector include the volumes of all projects. If it is absent they do not, and the
   * status warns of a volume that is left without backups.
   */
  all_projects?: boolean
  /**
   * The tiers of the retention. The first tier keeps everything, and each further one the first of
   * each of its periods.
   */
  keep: { period_ms: number; count: number }[]
  /** Whether the volumes are captured at one instant, all or none. */
  group: boolean
  freeze: boolean
  /** For how long each snapshot is locked. */
  lock_ms: number | null
  target: string | null
  /**
   * The number of intact backups that is kept at any age. This field and the following ones apply
   * only to backups.
   */
  keep_min: number | null
  full_every_ms: number | null
  /**
   * The bandwidth limit of the backups in bytes per second, for all volumes of the schedule
   * together.
   */
  limit: number | null
  decrypt: boolean
}

/** The results of a schedule's latest runs. */
export interface ScheduleProgress {
  /** The cluster time and the volume IDs of the last group. */
  group?: { taken_ms: number; volumes: number[] }
  /** The volumes whose latest attempt has failed. The ID is null for a group. */
  failures: { volume: number | null; message: string }[]
  /** The volumes whose latest snapshot could not be frozen, in the same form. */
  unfrozen?: ScheduleProgress['failures']
}

/** The schedules, by `scheduleKey`. That key has the owner, so the value lacks it. */
const schedules = new Collection<NamedSchedule>('schedule', (schedule, key, state) => {
  const owner = key.includes('/') ? Number(key.split('/')[1]) : undefined
  const volume = owner === undefined ? undefined : volumeWithId(state, owner)
  // A deleted volume keeps its documents for as long as it has clones.
  if (owner !== undefined && !(volume && isIntact(volume))) return []
  const holder = () => {
    const title = titleOf(state, { ...schedule, owner })
    return { name: `schedule ${title}`, next: `shoal schedule remove ${title}` }
  }
  const { target, policy, project } = schedule
  const named = [
    ['backup target', target],
    ['policy name', policy],
    ['project', project],
  ] as const
  return named.flatMap(([kind, key]) => (key ? [{ to: { kind, key }, holder }] : []))
})

/** The progress of the schedules that have any, by `scheduleKey`. */
export const scheduleProgress = new Collection<ScheduleProgress>('schedule-progress')

/** Returns what identifies a schedule in the cluster: `NAME`, or `NAME/ID` for a volume's own. */
export function scheduleKey({ name, owner }: Pick<NamedSchedule, 'name' | 'owner'>): string {
  return owner === undefined ? name : `${name}/${owner}`
}

/** Returns the name of a volume's own schedule. No operator may choose a name that begins with `auto-`. */
export function ownScheduleName(everyMs: number, target: string | null): string {
  return target === null ? `auto-${formatInterval(everyMs)}` : `auto-to-${target}`
}

/** Returns how the operator names a schedule: `NAME`, `VOLUME@INTERVAL` or `TARGET/VOLUME`. */
export function titleOf(state: ClusterState, schedule: NamedSchedule): string {
  const { name, owner, target, every_ms } = schedule
  if (owner === undefined) return name
  const volume = volumeById(state, owner).name
  return target === null ? `${volume}@${formatInterval(every_ms)}` : `${target}/${volume}`
}

/**
 * Returns the name under which obligations and manifests record a schedule. That of a volume's own
 * is null.
 */
export function recordedName({ name, owner }: NamedSchedule): string | null {
  return owner === undefined ? name : null
}

/** Returns the writes that add or replace a schedule. Its earlier failures were those of other settings. */
export function scheduleWrites(state: ClusterState, schedule: NamedSchedule): DocumentWrite[] {
  const { owner, volume_ids: _, ...ownFields } = schedule
  const key = scheduleKey(schedule)
  return [
    schedules.write(state, key, owner === undefined ? schedule : ownFields, owner),
    scheduleProgress.write(state, key, undefined),
  ]
}

/** Returns the writes that remove the schedule with this key, if it exists. */
export function removalWrites(state: ClusterState, key: string): DocumentWrite[] {
  return [schedules, scheduleProgress, resetSchedules].map(one => one.write(state, key, undefined))
}

/**
 * The schedules of a cluster state, arranged for quick lookup. Each of thousands of volumes can
 * have its own schedules, so a lookup must not read them all.
 */
interface ScheduleIndex {
  documentCount: number
  named: NamedSchedule[]
  byOwner: Map<number, NamedSchedule[]>
}

const indexes = new WeakMap<ClusterState['documents'], ScheduleIndex>()

function indexOf(state: ClusterState): ScheduleIndex {
  const documents = schedules.source(state)
  const known = indexes.get(documents)
  if (known?.documentCount === documents.length) return known
  const named: NamedSchedule[] = []
  const own: NamedSchedule[] = []
  for (const [key, schedule] of schedules.all(state)) {
    const id = key.split('/')[1]
    if (id === undefined) named.push(schedule)
    else own.push({ ...schedule, owner: Number(id), volume_ids: [Number(id)] })
  }
  own.sort((one, other) => one.owner! - other.owner! || one.every_ms - other.every_ms)
  const byOwner = Map.groupBy(own, one => one.owner!)
  const index = { documentCount: documents.length, named, byOwner }
  indexes.set(documents, index)
  return index
}

/** Returns the schedules that the operator has named, in the order of their names. */
export function namedSchedules(state: ClusterState): readonly NamedSchedule[] {
  return indexOf(state).named
}

/** Returns the own schedules of the volume with this ID, by ascending interval. */
export function ownSchedules(state: ClusterState, volume: number): readonly NamedSchedule[] {
  return indexOf(state).byOwner.get(volume) ?? []
}

/** Returns the named schedules, and then the own ones of the volumes that exist or are in the recycle bin. */
export function allSchedules(state: ClusterState): NamedSchedule[] {
  const { named, byOwner } = indexOf(state)
  // A deleted volume keeps its documents for as long as it has clones.
  const ofIntact = [...byOwner].filter(([id]) => {
    const volume = volumeWithId(state, id)
    return volume && isIntact(volume)
  })
  return [...named, ...ofIntact.flatMap(([, own]) => own)]
}

/** Returns the schedules that select a volume. */
export function schedulesOf(state: ClusterState, volume: VolumeRecord): NamedSchedule[] {
  const candidates = [...namedSchedules(state), ...ownSchedules(state, volume.id)]
  return candidates.filter(one => selects(state, one, volume))
}

/** Returns the volumes that can be protected: not those that a mirror, restore or live move writes. */
export function protectableVolumes(state: ClusterState, among = state.volumes): VolumeRecord[] {
  const reserved = reservedVolumes(state)
  return among.filter(one => isActive(one) && !reserved.has(one.id) && !isUnfinishedImport(one))
}

/**
 * Returns the volumes that a schedule or a mirror may cover, and those whose ID or name is `owed`. A
 * cluster can have thousands of clones without either, which no pass should have to judge.
 */
export function concernedVolumes(
  state: ClusterState,
  owed: ReadonlySet<number | string>,
): VolumeRecord[] {
  const { backups, mirrors } = state.sites
  const copied = new Set([
    ...backups.map(one => one.volume),
    ...mirrors.flatMap(one => one.volumes),
  ])
  const { named, byOwner } = indexOf(state)
  if (copied.size + named.length + byOwner.size + owed.size === 0) return []
  return state.volumes.filter(
    one =>
      byOwner.has(one.id) ||
      copied.has(one.id) ||
      owed.has(one.id) ||
      owed.has(one.name) ||
      named.some(schedule => selects(state, schedule, one)),
  )
}

/** Returns whether a volume has the labels, the policy and the project that a schedule asks for. */
export function selects(
  state: ClusterState,
  schedule: NamedSchedule,
  volume: VolumeRecord,
): boolean {
  return matchesSelector(state, schedule, volume) && reaches(state, schedule, volume)
}

/**
 * Returns whether a volume has the labels and the policy that a schedule asks for, whoever owns it. A
 * disposable volume matches only if the schedule names it or its policy.
 */
export function matchesSelector(
  state: ClusterState,
  schedule: NamedSchedule,
  volume: VolumeRecord,
): boolean {
  // A locked snapshot would prevent its removal, and a drill would stall the rest of its group.
  if (isScratch(volume)) return false
  if (schedule.volume_ids?.includes(volume.id) === false) return false
  const isNamed = schedule.volume_ids !== undefined || schedule.policy !== null
  if (!isNamed && isDisposable(state, volume)) return false
  const hasPolicy = schedule.policy === null || schedule.policy === policyName(state, volume.policy)
  return hasPolicy && matchesLabels(volume.labels, schedule.labels)
}

/** Returns the volumes of a schedule. */
export function selectedVolumes(state: ClusterState, schedule: NamedSchedule): VolumeRecord[] {
  const listed = schedule.volume_ids?.flatMap(id => volumeWithId(state, id) ?? [])
  return protectableVolumes(state, listed).filter(volume => selects(state, schedule, volume))
}

/** Returns a function that lists the schedules which feed a backup job. */
export function backupSchedulesIn(state: ClusterState) {
  const reserved = reservedVolumes(state)
  return ({ volume, target }: Pick<BackupJobRecord, 'volume' | 'target'>): NamedSchedule[] =>
    reserved.has(volume)
      ? []
      : schedulesOf(state, volumeById(state, volume)).filter(one => one.target === target)
}

/** Returns whether the snapshots of a schedule are known by their names. All others carry `scheduleLabel`. */
export function isUnlabelled({ owner, target }: NamedSchedule): boolean {
  return owner !== undefined && target === null
}

/** Returns whether a schedule has taken a snapshot of one of its volumes. */
export function hasTaken(schedule: NamedSchedule, snapshot: SnapshotRecord): boolean {
  if (!isUnlabelled(schedule)) return snapshot.labels[scheduleLabel] === schedule.name
  return snapshot.schedule_ms === schedule.every_ms && snapshot.name.startsWith(`${schedule.name}-`)
}

/** Returns the snapshots of a volume that a schedule has taken or is taking, oldest first. */
export function snapshotsBy(schedule: NamedSchedule, volume: VolumeRecord): SnapshotRecord[] {
  return volume.tree.snapshots.filter(one => hasTaken(schedule, one) && one.state !== 'deleted')
}

/** Returns the backup job whose schedule will build its next backup on a snapshot, if there is one. */
export function jobBuildingOn(
  state: ClusterState,
  volume: VolumeRecord,
  { identity }: SnapshotRecord,
): BackupJobRecord | undefined {
  const job = state.sites.backups.find(
    one => one.volume === volume.id && one.base?.identity === identity,
  )
  return job && backupSchedulesIn(state)(job).length > 0 ? job : undefined
}

/** Returns why a schedule must not capture these volumes until the operator acts, or null. */
export function obstacleOf(
  state: ClusterState,
  { target, decrypt }: NamedSchedule,
  volumes: readonly VolumeRecord[],
): string | null {
  if (volumes.length > groupVolumesMax)
    return `the group has ${volumes.length} volumes, and the limit is ${groupVolumesMax}`
  if (target === null) return null
  const record = state.sites.targets.find(one => one.name === target)
  if (!record) return `backup target ${target} does not exist`
  if (typeof record.as_of_ms === 'number') return `backup target ${target} is read-only`
  const damaged = volumes.find(one => hasUnacceptedGaps(state, one.id))
  if (damaged) return `${damaged.name} was restored with gaps, which have not been accepted`
  const exposed = record.is_encrypted || decrypt ? undefined : volumes.find(isEncrypted)
  return exposed ? `${exposed.name} is encrypted, but backup target ${target} has no key` : null
}

/** Returns the sets of volumes that a schedule captures at one instant: one group, or each alone. */
export function unitsOf(state: ClusterState, schedule: NamedSchedule): VolumeRecord[][] {
  const volumes = selectedVolumes(state, schedule)
  if (!schedule.group) return volumes.map(volume => [volume])
  return volumes.length > 0 ? [volumes] : []
}

/** Returns the commands after which the schedules that select the policy `from` select it by its new name. */
export function followPolicyRename(state: ClusterState, from: string, to: string): Command[] {
  const copies = namedSchedules(state).filter(one => one.policy === from)
  const resets = [...resetSchedules.all(state).values()].filter(one => one.policy === from)
  return writeCommands([
    ...copies.map(one => schedules.write(state, one.name, { ...one, policy: to })),
    ...resets.map(one => resetSchedules.write(state, one.name, { ...one, policy: to })),
  ])
}

/** Returns the volumes that match the selector of a schedule, and that it leaves out as those of tenants. */
export function skippedVolumes(state: ClusterState, schedule: NamedSchedule): VolumeRecord[] {
  if (!avoidsTenants(schedule)) return []
  return protectableVolumes(state).filter(
    one => matchesSelector(state, schedule, one) && !reaches(state, schedule, one),
  )
}
