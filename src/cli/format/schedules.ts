// Formats named schedules and the protection of volumes for the operator.
import type { Reply } from '../../api/contract.ts'
import { formatInterval } from '../../common/duration.ts'
import type { Column } from '../../common/text/table.ts'
import { abbreviate, formatRetention, formatTime } from './snapshots.ts'

type Schedule = Reply<'named_schedule.list'>[number]

/** Says when a schedule runs, as in `1d at 02:30 Europe/Berlin`. */
export function formatTiming({ every_ms, at, time_zone }: Schedule): string {
  const isPlain = at === null && time_zone === 'UTC'
  return formatInterval(every_ms) + (isPlain ? '' : ` at ${at ?? '00:00'} ${time_zone}`)
}

/** Says what a schedule takes, as in `group backups to offsite`. */
export function formatAction({ kind, group, freeze, target, reset }: Schedule): string {
  if (reset) return group ? 'group resets' : 'resets'
  const frozen = freeze ? 'frozen ' : ''
  // A recovery point always covers all volumes of its mirror, so it is not called a group.
  if (kind === 'mirror') return `${frozen}recovery points for cluster ${target}`
  const what = target === null ? 'snapshots' : `backups to ${target}`
  return `${frozen}${group ? 'group ' : ''}${what}`
}

function formatSelector({ only, labels, policy, project, all_projects }: Schedule): string {
  const listed = only && (abbreviate(only, 3) || 'none')
  const parts = [listed, project && `project ${project}`, ...labels, policy && `policy ${policy}`]
  return (parts.filter(Boolean).join(',') || 'all') + (all_projects ? ' in all projects' : '')
}

/** The columns of `schedule list`. */
export const namedScheduleColumns: Column<Schedule>[] = [
  { header: 'name', value: row => row.name },
  { header: 'takes', value: formatAction },
  { header: 'selects', value: formatSelector },
  {
    header: 'volumes',
    value: row =>
      row.volumes.length + (row.skipped?.length ? ` (${row.skipped.length} skipped)` : ''),
    align: 'right',
  },
  { header: 'every', value: formatTiming },
  { header: 'keep', value: row => (row.reset ? '-' : formatRetention(row)) },
  { header: 'next', value: row => formatTime(row.next_at) },
  { header: 'lock', value: row => (row.lock_ms ? formatInterval(row.lock_ms) : ''), isWide: true },
  { header: 'names', value: row => abbreviate(row.volumes), isWide: true },
  { header: 'skipped', value: row => abbreviate(row.skipped ?? []), isWide: true },
]

/** The columns of `schedule list --volumes`. */
export const coverageColumns: Column<Reply<'named_schedule.coverage'>[number]>[] = [
  { header: 'volume', value: row => row.volume },
  { header: 'state', value: row => row.state },
  { header: 'schedules', value: row => row.schedules.join(', ') },
  { header: 'last snapshot', value: row => formatTime(row.last_snapshot_at) },
  { header: 'last backup', value: row => formatTime(row.last_backup_at) },
  { header: 'why', value: row => row.why ?? '' },
]
