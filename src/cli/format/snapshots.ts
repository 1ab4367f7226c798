// Formats snapshots and their schedules for the `shoal snapshot` commands and `volume show`.
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { formatInterval } from '../../common/duration.ts'
import { formatTier } from '../../common/retention.ts'
import type { Column } from '../../common/text/table.ts'
import { formatSizeCell, renderFields } from './output.ts'

type Snapshot = Reply<'snapshot.show'>
type Schedule = Reply<'schedule.add'>

/** Joins the first `max` names, and counts the others. */
export function abbreviate(names: readonly string[], max = 5): string {
  const more = names.length > max ? ` and ${names.length - max} more` : ''
  return `${names.slice(0, max).join(', ')}${more}`
}

/** The columns of `snapshot list`. `isExact` prints sizes in bytes, and every clone. */
export function snapshotColumns(isExact: boolean): Column<Snapshot>[] {
  const clones = (names: string[]) => (isExact ? names.join(',') : abbreviate(names, 3))
  return [
    { header: 'name', value: row => (row.deleted ? `${row.name} (deleted)` : row.name) },
    { header: 'created', value: row => formatTime(row.created_at) },
    { header: 'size', value: row => formatSizeCell(row.size, isExact), align: 'right' },
    { header: 'written', value: row => formatSizeCell(row.used, isExact), align: 'right' },
    { header: 'frees', value: row => formatSizeCell(row.exclusive, isExact), align: 'right' },
    { header: 'expires', value: row => formatTime(row.expires_at) },
    { header: 'locked until', value: row => formatTime(row.locked_until) },
    { header: 'clones', value: row => clones(row.clones) || '-' },
    {
      header: 'attached',
      value: row => row.attached.map(one => one.peer).join(',') || '-',
      isWide: true,
    },
    { header: 'group', value: row => String(row.group), align: 'right', isWide: true },
    { header: 'identity', value: row => row.identity, isWide: true },
  ]
}

/** Formats the output of `snapshot list VOLUME@NAME`. */
export function formatSnapshot(snapshot: Snapshot): string {
  const { schedule_ms } = snapshot
  return renderFields([
    ['name', snapshot.name],
    ['identity', snapshot.identity],
    ['size', formatSizeCell(snapshot.size, false)],
    ['written', formatSizeCell(snapshot.used, false)],
    ['frees', formatSizeCell(snapshot.exclusive, false)],
    ['created', snapshot.created_at],
    ['expires', snapshot.expires_at],
    ['locked until', snapshot.locked_until],
    ['schedule', schedule_ms === null ? null : `every ${formatInterval(schedule_ms)}`],
    ['group', String(snapshot.group)],
    ['consistency', snapshot.frozen ? 'frozen' : 'crash-consistent'],
    ['attached', snapshot.attached.map(({ peer, via }) => `${peer} (${via})`).join(', ')],
    ['clones', snapshot.clones.join(', ')],
    ...Object.entries(snapshot.labels).map(([key, value]) => ['label', `${key}=${value}`] as const),
  ])
}

/** Describes a schedule, as in `every 1h, keep 24 x 1h, 7 x 1d`. */
export function formatSchedule(schedule: Schedule): string {
  const lock = schedule.lock_ms === null ? '' : `, locked for ${formatInterval(schedule.lock_ms)}`
  return `every ${formatInterval(schedule.every_ms)}, keep ${formatRetention(schedule)}${lock}`
}

/** Describes retention tiers, as in `24 x 1h, 7 x 1d`. */
export function formatRetention({ keep }: Pick<Schedule, 'keep'>): string {
  return keep.map(formatTier).join(', ')
}

/** Formats an RFC 3339 time in whole seconds, or a dash. */
export function formatTime(iso: string | null): string {
  return iso?.replace(/\.\d+Z$/, 'Z') ?? '-'
}

/** Returns the names after the @ of a volume's snapshots. A prompt that follows is bound to this list. */
export async function listSnapshotNames(api: ApiClient, volume: string): Promise<string[]> {
  const all = await api.call('snapshot.list', { query: { volume, usage: false } })
  return all.map(one => one.name.split('@')[1]!)
}
