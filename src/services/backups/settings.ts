// Records the settings of a volume for the manifest of its backup, and gives them to a restored volume.
import { defaults } from '../../common/defaults.ts'
import type { Command } from '../../data/command.ts'
import {
  type BackupSchedule,
  type BackupTargetRecord,
  type ClusterState,
  type IoLimits,
  isEncrypted,
  policyName,
  type ScheduleRecord,
  type VolumeRecord,
} from '../../data/state.ts'

/** The settings that differ from those of a new volume. The cluster validates them when they are applied. */
export interface VolumeSettings {
  policy?: string
  labels?: Record<string, string>
  limits?: IoLimits
  weight?: number
  thick?: true
  compressed?: true
  shared?: true
  protected?: true
  snapshot_schedules?: ScheduleRecord[]
  backup_schedule?: BackupSchedule
}

/** By these labels a driver finds its volume, so a copy under another name must not have them. */
const driverLabel = /^(csi|docker|libvirt|shoal)\./

/** Returns the settings of a volume, or undefined if all are the defaults. */
export function settingsOf(
  state: ClusterState,
  volume: VolumeRecord,
  backupSchedule: BackupSchedule | null,
): VolumeSettings | undefined {
  const { labels, limits, weight, schedules } = volume
  const policy = policyName(state, volume.policy)
  const settings: VolumeSettings = {
    ...(policy !== defaults.policyName && { policy }),
    ...(Object.keys(labels).length > 0 && { labels }),
    ...(Object.values(limits).some(limit => limit !== null) && { limits }),
    ...(weight !== null && { weight }),
    ...(volume.is_thick && { thick: true }),
    ...(volume.is_compressed && { compressed: true }),
    ...(volume.shared && !volume.is_handing_over && { shared: true }),
    ...(volume.protected && { protected: true }),
    ...(schedules.length > 0 && { snapshot_schedules: schedules }),
    ...(backupSchedule && { backup_schedule: backupSchedule }),
  }
  return Object.keys(settings).length > 0 ? settings : undefined
}

/** Returns the commands that apply the settings of the volume `original` in `target`, except its policy. */
export function settingCommands(
  settings: VolumeSettings,
  restored: VolumeRecord,
  { original, target }: { original: string; target: BackupTargetRecord },
): Command[] {
  const { limits, weight, snapshot_schedules: schedules, backup_schedule: schedule } = settings
  const volume = restored.id
  const labels = Object.entries(settings.labels ?? {}).filter(
    ([key]) => restored.name === original || !driverLabel.test(key),
  )
  const commands: Command[] = []
  const isPlain = !isEncrypted(restored)
  if (settings.compressed && isPlain)
    commands.push({ type: 'set_volume_compression', volume, is_compressed: true })
  if (settings.thick) commands.push({ type: 'set_thick', volume, is_thick: true })
  if (settings.shared) commands.push({ type: 'set_shared', volume, shared: true })
  if (settings.protected) commands.push({ type: 'set_protected', volume, protected: true })
  if (limits) commands.push({ type: 'set_volume_limits', volume, limits })
  if (weight) commands.push({ type: 'set_volume_weight', volume, weight })
  if (labels.length > 0)
    commands.push({
      type: 'set_labels',
      volume,
      snapshot: null,
      changes: Object.fromEntries(labels),
    })
  if (schedules) commands.push({ type: 'set_schedules', volume, schedules })
  const takesBackups = typeof target.as_of_ms !== 'number' && (isPlain || target.is_encrypted)
  if (schedule && takesBackups) {
    const change = { step: 'schedule', schedule } as const
    commands.push({ type: 'change_backup', volume, target: target.name, change })
  }
  return commands
}
