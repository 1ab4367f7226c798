// Records the settings of a volume for the manifest of its backup, and gives them to a restored volume.

import { defaults } from '../../../../common/defaults.ts'
import { ShoalError } from '../../../../common/errors.ts'
import {
  checksumLabel,
  engineNameLabel,
  importLabel,
  isDriverLabel,
  isLabelValue,
  originLabel,
} from '../../../../common/labels.ts'
import { isName } from '../../../../common/names.ts'
import { givenSettings, pickSettings } from '../../../../common/settings/table.ts'
import { type VolumeSettings, volumeSettings } from '../../../../common/settings/volume.ts'
import type { Command } from '../../../../data/command.ts'
import { Collection, writeCommands } from '../../../../data/documents.ts'
import {
  type BackupSchedule,
  type BackupTargetRecord,
  type ClusterState,
  type IoLimits,
  policyName,
  type ScheduleRecord,
  type VolumeRecord,
} from '../../../../data/state.ts'
import { isOfProjects } from '../../../../state/documents/project-targets.ts'
import { projectLookup } from '../../../../state/documents/projects.ts'
import { type NamedSchedule, scheduleWrites } from '../../../../state/schedules/records.ts'
import {
  ownBackupSchedule,
  ownSnapshotSchedule,
  shortSnapshotSchedules,
} from '../../../../state/schedules/short-forms.ts'
import { refuseProjectLock } from '../../../cluster/projects/limits.ts'
import { policySettingsOf, volumeStore } from '../../../volume/settings.ts'
import { refuseLongLock } from '../../../volume/snapshots/guards.ts'

/** The keys of the table that a manifest has had under other names since release 1.1. */
type Renamed = 'compress' | 'protect' | 'iops_max' | 'bandwidth_max'

/** The settings that differ from those of a new volume. They are validated when they are applied. */
export interface SavedSettings extends Partial<Omit<VolumeSettings, Renamed>> {
  policy?: string
  labels?: Record<string, string>
  limits?: IoLimits
  compressed?: boolean
  protected?: boolean
  snapshot_schedules?: ScheduleRecord[]
  backup_schedule?: BackupSchedule
}

/** The own backup schedule of each volume that a rehearsal has restored, by the ID of the volume. */
export const withheldSchedules = new Collection<NamedSchedule>('withheld-schedule')

/** The shortest interval of a schedule, and the most schedules of a volume or tiers of a retention. */
const intervalMsMin = 1_000
const listLengthMax = 8

/** Matches the labels that identify one volume. A copy under another name must not have them. */
const identifyingLabel = /^(csi|docker|libvirt|pve|shoal)\./

/** Returns the settings of a volume, or undefined if all are the defaults. */
export function settingsOf(
  state: ClusterState,
  volume: VolumeRecord,
  backupSchedule: BackupSchedule | null,
): SavedSettings | undefined {
  const { limits } = volume
  // The backup is of a snapshot, which is complete even while a stream changes its volume.
  const { [importLabel]: _, ...labels } = volume.labels
  const schedules = [...shortSnapshotSchedules(state, volume.id), ...volume.schedules]
  const policy = policyName(state, volume.policy)
  const copied = policySettingsOf(state, volume.policy)
  // The compression of a thick or encrypted volume is suspended, but its earlier data may be compressed.
  const own = { ...volumeStore.read(state, volume), compress: volume.is_compressed }
  const unusual = givenSettings(volumeSettings, own)
    .filter(
      ({ key, row, value }) => value !== row.default || (row.isCopied && value !== copied[key]),
    )
    .map(({ key, value }) => [key, value])
  const values: Partial<VolumeSettings> = Object.fromEntries(unusual)
  const { compress, protect, iops_max, bandwidth_max, ...others } = values
  const settings: SavedSettings = {
    ...(policy !== defaults.policyName && { policy }),
    ...(Object.keys(labels).length > 0 && { labels }),
    ...((iops_max ?? bandwidth_max) !== undefined && { limits }),
    ...others,
    ...(compress !== undefined && { compressed: compress }),
    ...(protect !== undefined && { protected: protect }),
    ...(schedules.length > 0 && { snapshot_schedules: schedules }),
    ...(backupSchedule && { backup_schedule: backupSchedule }),
  }
  return Object.keys(settings).length > 0 ? settings : undefined
}

/** The new volume of a restore, and the volume `original` in `target` whose backup it gets. */
export interface Restored {
  name: string
  isEncrypted: boolean
  original: string
  target: BackupTargetRecord
  /** Whether its backup schedule must wait, because the cluster of the original may still run. */
  isRehearsal: boolean
}

/** A request for a restore. `prefix` is that of the caller's token. */
interface RestoreOrigin {
  name: string
  source: { target: string; volume: string }
  prefix: string | null
}

/**
 * Returns what a restored volume gets even without `--with-settings`. Without compression, it may not
 * fit where the original did. Under the original's name, it also gets the labels by which a driver
 * finds it, because that driver would otherwise create an empty one.
 */
export function essentialSettings(
  state: ClusterState,
  saved: SavedSettings,
  { name, source, prefix }: RestoreOrigin,
): SavedSettings {
  // A project can forge a manifest in its own target, and may not choose the volume of a container.
  const isOfProject =
    prefix !== null ||
    (isOfProjects(state, source.target) && projectLookup(state)(name) !== undefined)
  const isKept = ([key, value]: [string, unknown]): boolean => {
    const isValid = isName(key) && typeof value === 'string' && isLabelValue(value)
    const isEssential = isDriverLabel(key) || [originLabel, checksumLabel].includes(key)
    return isValid && isEssential && !(isOfProject && key === engineNameLabel)
  }
  const labels = name === source.volume ? Object.entries(saved.labels ?? {}).filter(isKept) : []
  return { ...(saved.compressed && { compressed: true }), labels: Object.fromEntries(labels) }
}

/** Returns the saved values of the table. Those that this version does not know are ignored. */
export function restoredSettings(saved: SavedSettings, { isEncrypted }: Restored) {
  const compress = isEncrypted ? undefined : saved.compressed
  return pickSettings(volumeSettings, {
    ...saved,
    ...saved.limits,
    compress,
    protect: saved.protected,
  })
}

/** Returns the commands that give the volume `volume` the saved labels and schedules. */
export function labelAndScheduleCommands(
  state: ClusterState,
  saved: SavedSettings,
  volume: number,
  { name, isEncrypted, original, target, isRehearsal }: Restored,
): Command[] {
  checkSavedSchedules(saved)
  const labels = Object.entries(saved.labels ?? {}).filter(
    ([key]) => name === original || !identifyingLabel.test(key),
  )
  const commands: Command[] = []
  if (labels.length > 0)
    commands.push({
      type: 'set_labels',
      volume,
      snapshot: null,
      changes: Object.fromEntries(labels),
    })
  const schedules = (saved.snapshot_schedules ?? []).map(one => ownSnapshotSchedule(volume, one))
  for (const { lock_ms } of schedules) {
    refuseLongLock(state, lock_ms)
    refuseProjectLock(state, name, lock_ms)
  }
  const takesBackups = typeof target.as_of_ms !== 'number' && (!isEncrypted || target.is_encrypted)
  if (saved.backup_schedule && takesBackups) {
    const destination = { target: target.name, decrypt: false }
    const schedule = ownBackupSchedule(volume, destination, saved.backup_schedule)
    if (isRehearsal)
      commands.push(
        ...writeCommands([withheldSchedules.write(state, `${volume}`, schedule, volume)]),
      )
    else schedules.push(schedule)
  }
  return [...commands, ...writeCommands(schedules.flatMap(one => scheduleWrites(state, one)))]
}

/**
 * Checks the schedules that were saved with a backup. The cluster does not validate documents, and
 * any writer of a target without a key can forge a manifest.
 */
function checkSavedSchedules({ snapshot_schedules = [], backup_schedule }: SavedSettings): void {
  const isCount = (value: unknown) => Number.isSafeInteger(value) && (value as number) > 0
  const isDuration = (value: unknown) => isCount(value) && (value as number) >= intervalMsMin
  const isList = <T>(all: T[], isValid: (one: T) => boolean) =>
    Array.isArray(all) && all.length <= listLengthMax && all.every(one => one && isValid(one))
  const isTier = (tier: [number, number]) =>
    Array.isArray(tier) && isDuration(tier[0]) && isCount(tier[1])
  const takesSnapshots = ({ every_ms, keep, lock_ms }: ScheduleRecord) =>
    isDuration(every_ms) && isList(keep, isTier) && keep.length > 0 && isCount(lock_ms ?? 1)
  const takesBackups = (one: BackupSchedule) =>
    [one.every_ms, one.keep_ms, one.full_every_ms].every(isDuration) &&
    [one.keep_min ?? 1, one.limit ?? 1].every(isCount) &&
    isList(one.tiers ?? [], isTier)
  const isBackupValid = !backup_schedule || takesBackups(backup_schedule)
  if (isBackupValid && isList(snapshot_schedules, takesSnapshots)) return
  throw new ShoalError('bad_request', 'the backup has an invalid schedule among its settings')
}
