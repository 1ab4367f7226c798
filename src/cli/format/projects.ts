// Formats projects for `shoal project` and `shoal df`.
import type { Reply } from '../../api/contract.ts'
import { formatInterval } from '../../common/duration.ts'
import { formatProjectLimits, type ProjectIoLimits } from '../../common/io-limits.ts'
import type { Column } from '../../common/text/table.ts'
import { formatSizeCell, renderFields } from './output.ts'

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
    ['backups', row => size(Object.values(row.backup_bytes).reduce((sum, one) => sum + one, 0))],
    ['volumes', row => `${row.volumes}/${count(row.volumes_max)}`],
    ['snapshots', row => `${row.snapshots}/${count(row.snapshots_max)}`],
  ]
  return [
    { header: 'project', value: row => row.name + (row.suspended ? ' (suspended)' : '') },
    { header: 'prefix', value: row => row.prefix },
    ...figures.map(([header, value]): Column<Project> => ({ header, value, align: 'right' })),
    { header: 'reserved', value: row => size(row.used_by_reservations), isWide: true },
    { header: 'keep deleted', value: row => (row.keep_deleted ? 'yes' : 'no'), isWide: true },
    { header: 'lock max', value: row => formatLock(row.lock_max_ms), isWide: true },
    { header: 'io limits', value: row => formatProjectLimits(row) || '-', isWide: true },
    { header: 'default policy', value: row => row.default_policy ?? '-', isWide: true },
    { header: 'policies', value: row => row.policies?.join(',') ?? 'any', isWide: true },
    { header: 'targets', value: row => row.targets?.join(',') || '-', isWide: true },
    { header: 'images', value: row => row.images?.join(',') || '-', isWide: true },
  ]
}

/** Formats one project with its use and the limits that it has. */
export function formatProject(project: Project): string {
  return renderFields(projectFields(project))
}

/** Formats a project with everything that belongs to it. */
export function formatProjectDetails(
  project: Project,
  contents: Reply<'project.contents'>,
): string {
  const lists = Object.entries(contents)
    .filter(([, names]) => names.length > 0)
    .map(([kind, names]): [string, string] => [kind.replaceAll('_', ' '), names.join(', ')])
  return [formatProject(project), renderFields(lists)].filter(Boolean).join('\n\n')
}

/** Says what a project allows the I/O of each of its volumes. */
export function formatProjectIo(io: ProjectIoLimits & { suspended: boolean }): string {
  return io.suspended ? 'suspended: reads and writes fail' : formatProjectLimits(io)
}

function projectFields(project: Project): [string, string][] {
  const size = (bytes: number | null) => formatSizeCell(bytes, false)
  const use = (value: number | null, max: number | null, format = size) =>
    format(value) + (max === null ? '' : ` of ${format(max)}`)
  const backups = Object.entries(project.backup_bytes)
  const fields: [string, string][] = [
    ['name', project.name],
    ['prefix', project.prefix],
    ['size', use(project.size, project.size_max)],
    ['used', use(project.used, project.used_max)],
    ['volumes', use(project.volumes, project.volumes_max, String)],
    ['snapshots', use(project.snapshots, project.snapshots_max, String)],
    ['backups', backups.map(([target, bytes]) => `${size(bytes)} in ${target}`).join(', ')],
    ['io limits', formatProjectIo(project)],
    ['keep deleted', project.keep_deleted ? 'yes' : ''],
    ['lock max', project.lock_max_ms === null ? '' : formatLock(project.lock_max_ms)],
    ['default policy', project.default_policy ?? ''],
    ['policies', project.policies?.join(', ') ?? ''],
    ['targets', project.targets.join(', ')],
    ['images', project.images.join(', ')],
  ]
  return fields.filter(([, text]) => text !== '')
}

function formatLock(ms: number | null): string {
  if (ms === null) return '-'
  return ms === 0 ? '0s' : formatInterval(ms)
}
