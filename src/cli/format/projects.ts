// Formats projects for `shoal project` and `shoal df`.
import type { Reply } from '../../api/contract.ts'
import { formatInterval } from '../../common/duration.ts'
import { type Column, renderTable } from '../../common/text/table.ts'
import { formatSizeCell } from './output.ts'

type Project = Reply<'project.create'>

/** Returns the columns of a project, in which each limit follows its use. `isExact` prints bytes. */
export function projectColumns(isExact: boolean): Column<Project>[] {
  const size = (bytes: number | null) => formatSizeCell(bytes, isExact)
  const count = (value: number | null) => String(value ?? '-')
  const figures: [string, (row: Project) => string][] = [
    ['size', row => size(row.size)],
    ['size max', row => size(row.size_max)],
    ['used', row => size(row.used)],
    ['used max', row => size(row.used_max)],
    ['in snapshots', row => size(row.used_by_snapshots)],
    ['in bin', row => size(row.used_by_recycle_bin)],
    ['volumes', row => `${row.volumes}/${count(row.volumes_max)}`],
    ['snapshots', row => `${row.snapshots}/${count(row.snapshots_max)}`],
  ]
  return [
    { header: 'project', value: row => row.name },
    { header: 'prefix', value: row => row.prefix },
    ...figures.map(([header, value]): Column<Project> => ({ header, value, align: 'right' })),
    { header: 'reserved', value: row => size(row.used_by_reservations), isWide: true },
    { header: 'keep deleted', value: row => (row.keep_deleted ? 'yes' : 'no'), isWide: true },
    { header: 'lock max', value: row => formatLock(row.lock_max_ms), isWide: true },
    { header: 'policies', value: row => row.policies?.join(',') ?? 'any', isWide: true },
    { header: 'targets', value: row => row.targets?.join(',') || '-', isWide: true },
    { header: 'images', value: row => row.images?.join(',') || '-', isWide: true },
  ]
}

/** Formats one project with all its limits. */
export function formatProject(project: Project): string {
  const columns = projectColumns(false).map(column => ({ ...column, isWide: false }))
  return renderTable([project], columns)
}

function formatLock(ms: number | null): string {
  if (ms === null) return '-'
  return ms === 0 ? '0s' : formatInterval(ms)
}
