// Formats I/O statistics: the tables of `shoal top` and the I/O line of `shoal status`.
import type { Reply } from '../../api/contract.ts'
import {
  explainDelay,
  explainThread,
  formatDelay,
  formatDelayCause,
} from '../../common/text/delay.ts'
import { formatCount, formatLatency, formatThroughput } from '../../common/text/figures.ts'
import { type Column, renderTable } from '../../common/text/table.ts'

type Stats = Reply<'stats.show'>
type Io = Stats['total']
type Disk = Stats['disks'][number]

/** The most peers without figures that the I/O line names. */
const namedMax = 8

/** The tables that `shoal top` can show. */
export const topViews = ['volume', 'disk', 'peer', 'project'] as const
/** One of `topViews`. */
export type TopView = (typeof topViews)[number]
/** The orders of the rows. All but `name` put the highest value first. */
export const topOrders = ['iops', 'throughput', 'latency', 'name'] as const
/** One of `topOrders`. */
export type TopOrder = (typeof topOrders)[number]

/** Formats the I/O of the cluster on one line, and names the peers that it does not cover. */
export function formatIoLine({ total, unreported }: Pick<Stats, 'total' | 'unreported'>): string {
  const parts = (['read', 'write'] as const)
    .filter(kind => total[kind].iops > 0)
    .map(kind => {
      const { iops, bytes_per_second, p99_us } = total[kind]
      const rates = `${formatCount(iops)} IOPS, ${formatThroughput(bytes_per_second)}`
      return `${kind} ${rates}, p99 ${formatLatency(p99_us)}`
    })
  // Blocked I/O completes nothing, but must not look like an idle cluster.
  if (parts.length === 0)
    parts.push(total.in_flight > 0 ? `none completed, ${total.in_flight} in flight` : 'idle')
  if (total.errors_per_second > 0) parts.push(`${formatCount(total.errors_per_second)} errors/s`)
  if (unreported.length > 0) parts.push(`no figures from ${someNames(unreported)}`)
  return parts.join('; ')
}

function someNames(names: readonly string[]): string {
  const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : ''
  return `${names.slice(0, namedMax).join(', ')}${more}`
}

/** Returns the fields of `volume show` that describe the current I/O. */
export function volumeIoFields(io: Reply<'volume.io'>): [string, string][] {
  const rates: [string, string] = ['io', formatIoLine({ total: io, unreported: io.unreported })]
  if (!io.delay) return [rates]
  const cause = explainDelay(io.delay, io.disk_write_us)
  const thread: [string, string][] = io.thread ? [['busy thread', explainThread(io.thread)]] : []
  return [rates, ['latency', formatDelay(io.delay)], ['waits for', cause], ...thread]
}

/** Formats the cluster's I/O line, followed by one table. */
export function formatTop(stats: Stats, view: TopView, order: TopOrder): string {
  return `io  ${formatIoLine(stats)}\n\n${formatView(stats, view, order)}`
}

/** Formats one table of `shoal top`. */
export function formatView(
  { volumes, disks, peers, projects }: Stats,
  view: TopView,
  order: TopOrder,
): string {
  if (view === 'disk') return renderTable(sortDisks(disks, order), diskColumns)
  if (view === 'peer') {
    return renderTable(sortByIo(peers, order), [
      { header: 'peer', value: row => row.name },
      ...ioColumns,
      figure('disk_bw', row => formatThroughput(row.disk_write_bytes_per_second)),
    ])
  }
  if (view === 'project') {
    if (projects.length === 0) return 'no volume of a project is attached or exported'
    return renderTable(sortByIo(projects, order), [
      { header: 'project', value: row => row.name },
      figure('volumes', row => String(row.volumes)),
      ...ioColumns,
    ])
  }
  if (volumes.length === 0) return 'no volume is attached or exported'
  return renderTable(sortByIo(volumes, order), [
    { header: 'volume', value: row => row.name },
    { header: 'peer', value: row => row.peer },
    ...ioColumns,
    { header: 'waits_for', value: row => (row.delay ? formatDelayCause(row.delay) : '-') },
  ])
}

function figure<T>(header: string, value: (row: T) => string): Column<T> {
  return { header, value, align: 'right' }
}

const ioColumns: Column<Io>[] = [
  figure('r_iops', row => formatCount(row.read.iops)),
  figure('w_iops', row => formatCount(row.write.iops)),
  figure('r_bw', row => formatThroughput(row.read.bytes_per_second)),
  figure('w_bw', row => formatThroughput(row.write.bytes_per_second)),
  figure('r_p99', row => formatLatency(row.read.p99_us)),
  figure('w_p99', row => formatLatency(row.write.p99_us)),
  figure('queue', row => String(row.in_flight)),
  figure('err/s', row => formatCount(row.errors_per_second)),
]

const diskColumns: Column<Disk>[] = [
  figure('disk', row => String(row.id)),
  { header: 'peer', value: row => row.peer },
  figure('commits/s', row => formatCount(row.commits_per_second)),
  figure('w_bw', row => formatThroughput(row.write_bytes_per_second)),
  figure('r_median', row => formatLatency(row.read_us)),
  figure('w_median', row => formatLatency(row.write_us)),
  figure('queue', row => String(row.queued)),
]

function sortByIo<T extends Io & { name: string }>(rows: readonly T[], order: TopOrder): T[] {
  const keyOf = ({ read, write }: Io) =>
    ({
      iops: read.iops + write.iops,
      throughput: read.bytes_per_second + write.bytes_per_second,
      latency: Math.max(read.p99_us ?? 0, write.p99_us ?? 0),
      name: 0,
    })[order]
  return rows.toSorted((a, b) => keyOf(b) - keyOf(a) || a.name.localeCompare(b.name))
}

function sortDisks(rows: readonly Disk[], order: TopOrder): Disk[] {
  const keyOf = (disk: Disk) =>
    ({
      iops: disk.commits_per_second,
      throughput: disk.write_bytes_per_second,
      latency: Math.max(disk.read_us ?? 0, disk.write_us ?? 0),
      name: 0,
    })[order]
  return rows.toSorted((a, b) => keyOf(b) - keyOf(a) || a.id - b.id)
}
