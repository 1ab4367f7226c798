// Reduces the rounds of a comparison to one row per figure, and renders them as Markdown.
import { median } from './median.ts'
import type { Sample } from './workloads.ts'

/** The figures of both builds, which were measured one after the other. */
export interface Round {
  baseline: Sample
  current: Sample
}

/** A figure's medians over all rounds. `ratio` is the median of current divided by baseline. */
export interface Comparison {
  key: string
  name: string
  baseline: number
  current: number
  ratio: number
}

const rows: Record<string, string> = {
  'write-32.iops': '4 KiB random write, QD 32: IOPS',
  'write-32.p99_us': '4 KiB random write, QD 32: p99 in µs',
  'write-32.cpu_us': '4 KiB random write, QD 32: µs of CPU per write',
  'write-32.data_us': '4 KiB random write, QD 32: µs of the data processes',
  'write-32.io_us': '4 KiB random write, QD 32: µs of the I/O thread',
  'write-32.link_us':
    '4 KiB random write, QD 32: µs of the busiest link thread, or else the I/O thread',
  'write-32.local_store_us': '4 KiB random write, QD 32: µs of the local store thread',
  'write-32.store_us': '4 KiB random write, QD 32: µs of a remote store thread',
  'write-16.iops': '4 KiB random write, QD 16: IOPS',
  'write-4.iops': '4 KiB random write, QD 4: IOPS',
  'write-1.iops': '4 KiB random write, QD 1: IOPS',
  'read-1.iops': '4 KiB random read, QD 1: IOPS',
  'new-write-1.iops': '4 KiB random write, QD 1, on a new cluster: IOPS',
  'new-read-1.iops': '4 KiB random read, QD 1, on a new cluster: IOPS',
  'read-32.iops': '4 KiB random read, QD 32: IOPS',
  'read-32.io_us': '4 KiB random read, QD 32: µs of the I/O thread',
  'read-32.local_store_us': '4 KiB random read, QD 32: µs of the local store thread',
  'write-1m.iops': '1 MiB write, QD 8: MiB/s',
  'write-1m.cpu_us': '1 MiB write, QD 8: µs of CPU per write',
  'write-1m.io_us': '1 MiB write, QD 8: µs of the I/O thread',
  'write-1m.link_us': '1 MiB write, QD 8: µs of the busiest link thread, or else the I/O thread',
  'write-1m.local_store_us': '1 MiB write, QD 8: µs of the local store thread',
  'write-1m.store_us': '1 MiB write, QD 8: µs of a remote store thread',
  'coded-write-32.iops': '2+1: 4 KiB random write, QD 32: IOPS',
  'coded-write-32.cpu_us': '2+1: 4 KiB random write, QD 32: µs of CPU per write',
  'coded-read-32.iops': '2+1: 4 KiB random read, QD 32: IOPS',
  'coded-read-32.cpu_us': '2+1: 4 KiB random read, QD 32: µs of CPU per read',
  'coded-read-32.data_us': '2+1: 4 KiB random read, QD 32: µs of the data processes',
  'coded-read-1m.iops': '2+1: 1 MiB read, QD 8: MiB/s',
  'coded-read-1m.cpu_us': '2+1: 1 MiB read, QD 8: µs of CPU per read',
  'encrypted.iops': 'encrypted: 1 MiB read, QD 8: MiB/s',
  'encrypted.io_us': 'encrypted: 1 MiB read, QD 8: µs of the I/O thread',
  'packed.cpu_us': 'packed: 4 KiB random read, QD 32: µs of CPU per read',
  'packed.space': 'packed: space per byte of an executable',
  'remote-read-1m.iops': 'from a diskless peer: 1 MiB read, QD 8: MiB/s',
  'remote-read-1m.data_us': 'from a diskless peer: 1 MiB read, QD 8: µs of the data processes',
  'codes.2+1_sequential': '2+1: disk bytes per byte of 64 KiB sequential writes, QD 8',
  'codes.4+2_sequential': '4+2: disk bytes per byte of 128 KiB sequential writes, QD 8',
  'codes.2+1_random': '2+1: disk bytes per byte of 4 KiB random writes, QD 32',
  'codes.4+2_random': '4+2: disk bytes per byte of 4 KiB random writes, QD 32',
  'codes.rebuild_us': '4+2: µs of the store thread per rebuilt MiB',
  'misses.read_1': 'checksums not cached ÷ cached: CPU of a 4 KiB read, QD 1',
  'misses.read_32': 'checksums not cached ÷ cached: CPU of a 4 KiB read, QD 32',
  'misses.write_32': 'checksums not cached ÷ cached: CPU of a 4 KiB write, QD 32',
  'snapshots.iops': 'random reads under 100 snapshots: IOPS',
  'snapshots.share': 'random reads under 100 snapshots ÷ a flat volume',
  'neighbour-4k.alone': '4 KiB writes at QD 128, alone: IOPS',
  'neighbour-4k.writes': 'writes at QD 1 beside 4 KiB writes at QD 128: IOPS',
  'neighbour-4k.beside_writes': '4 KiB writes at QD 128 beside writes at QD 1: IOPS',
  'neighbour-4k.reads': 'reads at QD 1 beside 4 KiB writes at QD 128: IOPS',
  'neighbour-4k.beside_reads': '4 KiB writes at QD 128 beside reads at QD 1: IOPS',
  'neighbour-1m.alone': '1 MiB writes at QD 32, alone: IOPS',
  'neighbour-1m.writes': 'writes at QD 1 beside 1 MiB writes at QD 32: IOPS',
  'neighbour-1m.beside_writes': '1 MiB writes at QD 32 beside writes at QD 1: IOPS',
  'neighbour-1m.reads': 'reads at QD 1 beside 1 MiB writes at QD 32: IOPS',
  'neighbour-1m.beside_reads': '1 MiB writes at QD 32 beside reads at QD 1: IOPS',
  ...laneRows('lanes.nbd', 'NBD'),
  ...laneRows('lanes.vhost', 'vhost-user'),
  'ublk-lanes.write_busiest':
    '8 I/O threads, ublk, 4 KiB write, QD 128: instructions of the busiest I/O thread',
  'ublk-lanes.write_all':
    '8 I/O threads, ublk, 4 KiB write, QD 128: instructions of all I/O threads',
  'ublk-lanes.read_busiest':
    '8 I/O threads, ublk, 4 KiB read, QD 128: instructions of the busiest I/O thread',
  'ublk-lanes.read_all': '8 I/O threads, ublk, 4 KiB read, QD 128: instructions of all I/O threads',
  'ublk-lanes.write_1': 'ublk, 4 KiB write, QD 1: instructions',
  'ublk-lanes.read_1': 'ublk, 4 KiB read, QD 1: instructions',
  'ublk-lanes.burst_threads': 'ublk, a burst of reads at QD 128: I/O threads at work',
  'ublk-lanes.write_1_after': 'ublk, 4 KiB write, QD 1, after that burst: instructions',
  'ublk-lanes.read_1_after': 'ublk, 4 KiB read, QD 1, after that burst: instructions',
  'shared-thread.reads': 'reads at QD 1 on the I/O thread of 4 KiB writes at QD 128: IOPS',
  'shared-thread.share': 'those reads ÷ the same reads alone',
  'shared-thread.writes': 'the writes beside those reads: IOPS',
  'rebuild.mib_s': 'rebuild of a wiped disk: MiB/s',
  'scrub.mib_s': 'scrub: MiB/s of each replica',
  'restore.mib_s': 'restore of data that compresses to half, from a directory: MiB/s',
  'create.first_ms': 'creating a volume in an empty cluster: ms',
  'create.last_ms': 'creating a volume beside many: ms',
  'create.last_cpu_ms': 'creating a volume beside many: ms of CPU',
  'create.growth': 'creating a volume: beside many ÷ empty',
  'create.cpu_growth': 'creating a volume: beside many ÷ empty, CPU time',
  'memory.resident': 'an idle peer: resident MiB',
  'memory.private': 'an idle peer: private MiB',
  'memory.control_resident': 'its control process: resident MiB',
  'memory.control_private': 'its control process: private MiB',
  'memory.data_resident': 'its data process: resident MiB',
  'memory.data_private': 'its data process: private MiB',
  'restart.ms': 'from `kill -9` of a data process to the first read: ms',
  'restart.follower_ms': 'the same on a follower: ms',
  'restart.leader_ms': 'the same on the leader: ms',
  'version.times': '`shoal version` ÷ `node -e 0`',
  'version.cpu_times': '`shoal version` ÷ `node -e 0`, CPU time',
}

function laneRows(prefix: string, front: string): Record<string, string> {
  const threads = {
    busiest: 'the busiest I/O thread',
    home: 'the home thread',
    all: 'all I/O threads',
    data: 'the data processes',
  }
  const entries = ['write', 'read'].flatMap(kind =>
    Object.entries(threads).map(([key, name]) => [
      `${prefix}_${kind}_${key}_us`,
      `8 I/O threads, ${front}, 4 KiB ${kind}, QD 256: µs of ${name}`,
    ]),
  )
  return Object.fromEntries(entries)
}

/** Returns a comparison for each figure that the rounds have measured. */
export function compare(rounds: readonly Round[]): Comparison[] {
  return Object.entries(rows)
    .filter(([key]) => key in rounds[0]!.current)
    .map(([key, name]) => ({
      key,
      name,
      baseline: median(rounds.map(round => round.baseline[key]!)),
      current: median(rounds.map(round => round.current[key]!)),
      ratio: median(rounds.map(round => round.current[key]! / round.baseline[key]!)),
    }))
}

/** `revision` is the heading of the baseline's column. */
export function renderComparison(revision: string, comparisons: readonly Comparison[]): string {
  const figure = (value: number) => (value >= 100 ? value.toFixed(0) : value.toPrecision(3))
  const lines = comparisons.map(
    ({ name, baseline, current, ratio }) =>
      `| ${name} | ${figure(baseline)} | ${figure(current)} | ${ratio.toFixed(2)} |`,
  )
  return [`| | ${revision} | current | ratio |`, '|---|--:|--:|--:|', ...lines].join('\n')
}
