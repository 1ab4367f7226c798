// Formats remotes, mirrors, backup targets and backups for the operator.
import type { Reply } from '../../api/contract.ts'
import { formatDuration, formatInterval } from '../../common/duration.ts'
import { formatBackupRetention } from '../../common/retention.ts'
import type { Column } from '../../common/text/table.ts'
import { formatSize } from '../../common/units.ts'
import { formatSizeCell, renderFields } from './output.ts'
import { abbreviate, formatRetention, formatTime } from './snapshots.ts'

type Mirror = Reply<'mirror.show'>
type BackupJob = Reply<'backup.status'>['backups'][number]
type Restore = Reply<'backup.restore'>

/** The columns of `mirror list --remotes`. */
export const remoteColumns: Column<Reply<'remote.add'>>[] = [
  { header: 'name', value: row => row.name },
  { header: 'urls', value: row => row.urls.join(',') },
  { header: 'mirrors', value: row => abbreviate(row.mirrors, 3) },
  { header: 'cluster', value: row => row.cluster_id, isWide: true },
]

/** The columns of `mirror list`. `isExact` prints the lag in seconds, and every volume. */
export function mirrorColumns(isExact: boolean): Column<Mirror>[] {
  const lag = (ms: number) => (isExact ? String(Math.round(ms / 1000)) : formatDuration(ms))
  return [
    { header: 'name', value: row => row.name },
    { header: 'role', value: row => row.role },
    { header: 'state', value: row => row.state },
    { header: 'partner', value: row => row.remote ?? row.partner },
    { header: 'every', value: row => formatInterval(row.every_ms), align: 'right' },
    { header: 'lag', value: row => (row.lag_ms === null ? '' : lag(row.lag_ms)), align: 'right' },
    {
      header: 'volumes',
      value: row => (isExact ? row.volumes.join(',') : abbreviate(row.volumes, 3)),
    },
    { header: 'peer', value: row => row.peer ?? '', isWide: true },
  ]
}

/** Formats the output of `mirror list NAME`. */
export function formatMirror(mirror: Mirror): string {
  const { last_point: point, lag_ms, error } = mirror
  return renderFields([
    ['name', mirror.name],
    ['role', mirror.handed_over ? 'secondary, ready for promotion' : mirror.role],
    ['state', mirror.state],
    ['partner', `cluster ${mirror.partner}${mirror.remote ? `, remote ${mirror.remote}` : ''}`],
    ['volumes', mirror.volumes.join(', ')],
    ['every', formatInterval(mirror.every_ms)],
    ['limit', mirror.limit === null ? null : `${formatSize(mirror.limit)}/s`],
    ['keep', formatRetention(mirror)],
    ['auto-yield', mirror.auto_yield ? 'yes' : null],
    ['last point', point && `${point.snapshot}, taken ${formatTime(point.taken_at)}`],
    ['lag', lag_ms === null ? null : formatDuration(lag_ms)],
    ['peer', mirror.peer],
    ['progress', formatProgress(mirror)],
    ['error', error?.message ?? null],
    ['next', error?.next ?? null],
  ])
}

/** The columns of the targets in `backup status`. */
export const targetColumns: Column<Reply<'backup_target.add'>>[] = [
  { header: 'name', value: row => row.name },
  { header: 'url', value: row => row.url },
  { header: 'endpoint', value: row => row.endpoint ?? '' },
  { header: 'encrypted', value: row => (row.encrypted ? 'yes' : 'no') },
  { header: 'mode', value: formatTargetMode },
  { header: 'locked until', value: row => formatTime(row.locked_until) },
  { header: 'region', value: row => row.region ?? '', isWide: true },
]

/** Says whether a target is immutable or shows the past. It is empty for an ordinary one. */
export function formatTargetMode({ lock_ms, as_of }: Reply<'backup_target.add'>): string {
  if (as_of !== null) return `as of ${formatTime(as_of)}`
  return lock_ms === null ? '' : `immutable for ${formatInterval(lock_ms)}`
}

/** The columns of `backup list`. */
export function backupColumns(isExact: boolean): Column<Reply<'backup.list'>[number]>[] {
  return [
    { header: 'name', value: row => row.name },
    { header: 'taken', value: row => formatTime(row.taken_at) },
    {
      header: 'kind',
      value: row => (row.sequence > 0 ? 'incremental' : row.builds_on ? 'clone' : 'full'),
    },
    { header: 'size', value: row => formatSizeCell(row.size, isExact), align: 'right' },
    { header: 'stored', value: row => formatSizeCell(row.stored, isExact), align: 'right' },
    {
      header: 'state',
      value: row =>
        [row.state, row.pinned && 'pinned', row.expired && 'expired'].filter(Boolean).join(),
    },
    { header: 'verified', value: row => formatTime(row.verified_at) },
    { header: 'cluster', value: row => (row.own ? 'this' : (row.cluster ?? 'unknown')) },
    { header: 'volume', value: row => row.owner ?? 'gone' },
    { header: 'project', value: row => row.project ?? '', isWide: true },
    { header: 'builds on', value: row => row.builds_on ?? '', isWide: true },
    { header: 'consistency', value: row => (row.frozen ? 'frozen' : 'crash'), isWide: true },
    { header: 'group', value: row => (row.group_size ? `of ${row.group_size}` : ''), isWide: true },
    { header: 'signed', value: row => (row.signed ? 'yes' : 'no'), isWide: true },
    { header: 'locked until', value: row => formatTime(row.locked_until), isWide: true },
    { header: 'tested', value: row => formatTime(row.tested_at), isWide: true },
    { header: 'lineage', value: row => row.lineage ?? '', isWide: true },
    { header: 'chain', value: row => row.chain, isWide: true },
    { header: 'identity', value: row => row.identity ?? '', isWide: true },
  ]
}

const interval = (ms: number | undefined) => (ms === undefined ? '' : formatInterval(ms))

/** The columns of the jobs in `backup status`. */
export const backupJobColumns: Column<BackupJob>[] = [
  { header: 'volume', value: row => row.volume },
  { header: 'target', value: row => row.target },
  { header: 'every', value: row => interval(row.schedule?.every_ms) },
  { header: 'named', value: row => row.named_schedules.join(',') },
  { header: 'keep', value: row => (row.schedule ? formatBackupRetention(row.schedule) : '') },
  { header: 'last', value: row => formatTime(row.last?.started_at ?? null) },
  { header: 'next', value: row => formatTime(row.next_at) },
  { header: 'state', value: row => row.state },
  { header: 'progress', value: formatProgress },
  { header: 'full every', value: row => interval(row.schedule?.full_every_ms), isWide: true },
  { header: 'peer', value: row => row.peer ?? '', isWide: true },
]

/** The columns of the restores in `backup status`. */
export const restoreColumns: Column<Restore>[] = [
  { header: 'restoring', value: row => row.volume },
  { header: 'from', value: row => row.backup },
  { header: 'state', value: row => row.state.replace('_', ' ') },
  { header: 'progress', value: formatProgress },
  { header: 'not restored', value: row => (row.unrestored ? formatSize(row.unrestored) : '') },
]

/** The columns of the exported backups in `backup status`. */
export const backupExportColumns: Column<Reply<'backup_export.list'>[number]>[] = [
  { header: 'exported', value: row => row.backup },
  { header: 'peer', value: row => row.peer },
  { header: 'at', value: row => row.mounted_at ?? row.uri ?? '-' },
]

/** The columns of the verifications in `backup status`. */
export const verifyColumns: Column<Reply<'backup.status'>['verifications'][number]>[] = [
  { header: 'verifying', value: row => row.target },
  { header: 'every', value: row => formatInterval(row.every_ms) },
  { header: 'limit', value: row => `${formatSize(row.limit)}/s` },
  { header: 'test restores', value: row => (row.restores ? 'yes' : 'no') },
  { header: 'last', value: row => formatTime(row.finished_at) },
  { header: 'next', value: row => formatTime(row.next_at) },
  { header: 'state', value: row => row.state },
  { header: 'progress', value: formatProgress },
]

/** Lists ranges of a volume, as in `4 MiB at byte 0`. */
export function formatRanges(ranges: Restore['missing']): string {
  return ranges.map(({ offset, length }) => `${formatSize(length)} at byte ${offset}`).join(', ')
}

function formatProgress({ progress }: Pick<Mirror, 'progress'>): string {
  return progress ? `${formatSize(progress.done)} of ${formatSize(progress.total)}` : ''
}
