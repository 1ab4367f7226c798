// Combines the activity that the peers measured into rates and latencies for the cluster and for each
// volume, peer and disk. It is a pure function; `Stats` collects its input.

import type { Static, TObject } from 'typebox'
import { type Activity, type Completed, sum, type VolumeActivity } from './activity.ts'
import { type Delay, delayOf } from './delay.ts'
import type { DiskLoadSchema, ioFields, RateSchema, StatsSchema } from './schemas.ts'

/** The rate and latency of reads or of writes. The latencies are null without operations. */
export type Rate = Static<typeof RateSchema>

/** Client I/O, as the heads see it. Replication and background work are not included. */
export type Io = Static<TObject<typeof ioFields>>

/** The load of one disk. The latencies are medians of small requests, or null if unknown. */
export type DiskLoad = Static<typeof DiskLoadSchema>

/** The output of `shoal top`. Only attached volumes and serving disks are listed. */
export type StatsView = Static<typeof StatsSchema>

/** The reply of one peer, or null if there was none. */
export interface PeerReport {
  peer: string
  activity: Activity | null
}

/** A volume's activity with the length of the interval, which differs slightly between peers. */
type Measured = VolumeActivity & { peer: string; interval: number }

/** The highest finite bound of the latency buckets, in seconds. */
const boundMax = 2 ** 24 / 1e6

/**
 * Computes the view from the replies of all peers. `peerOf` names the peer of a disk, and `projectOf` the
 * project of a volume.
 */
export function statsView(
  reports: readonly PeerReport[],
  peerOf: (disk: number) => string = () => 'unknown',
  projectOf: (volume: string) => string | undefined = () => undefined,
): StatsView {
  const replies = reports.flatMap(({ peer, activity }) => {
    if (!activity) return []
    const volumes = activity.volumes.map(one => ({ ...one, peer, interval: activity.seconds }))
    return [{ peer, volumes, disks: diskLoads(peer, activity) }]
  })
  const volumes = replies.flatMap(reply => reply.volumes)
  return {
    total: ioOf(volumes),
    volumes: volumes.map(one => ({
      name: one.name,
      peer: one.peer,
      ...ioOf([one]),
      delay: delayOf(one.stages, peerOf),
    })),
    projects: [...Map.groupBy(volumes, one => projectOf(one.name))].flatMap(([name, own]) =>
      name === undefined
        ? []
        : { name, volumes: new Set(own.map(one => one.name)).size, ...ioOf(own) },
    ),
    peers: replies.map(reply => ({
      name: reply.peer,
      volumes: reply.volumes.length,
      ...ioOf(reply.volumes),
      disk_write_bytes_per_second: sum(reply.disks.map(disk => disk.write_bytes_per_second)),
    })),
    disks: replies.flatMap(reply => reply.disks),
    unreported: reports.filter(report => !report.activity).map(report => report.peer),
  }
}

/** The I/O of one volume on all peers. */
export interface VolumeIo extends Io {
  delay: Delay | null
  unreported: string[]
}

/** Returns the I/O statistics of the volume `name`, from the reports of all peers. */
export function volumeIo(
  name: string,
  reports: readonly PeerReport[],
  peerOf: (disk: number) => string,
): VolumeIo {
  const own = onlyVolumes(reports, one => one === name)
  const { total, volumes, unreported } = statsView(own, peerOf)
  return { ...total, delay: volumes.find(one => one.delay)?.delay ?? null, unreported }
}

/** Returns the reports with only the volumes whose names `isKept` accepts, and without the disks. */
export function onlyVolumes(
  reports: readonly PeerReport[],
  isKept: (name: string) => boolean,
): PeerReport[] {
  return reports.map(({ peer, activity }) => ({
    peer,
    activity: activity && {
      ...activity,
      disks: [],
      volumes: activity.volumes.filter(one => isKept(one.name)),
    },
  }))
}

function diskLoads(peer: string, { disks, seconds }: Activity): DiskLoad[] {
  return disks.map(disk => ({
    id: disk.id,
    peer,
    write_bytes_per_second: Math.round(disk.written_bytes / seconds),
    commits_per_second: toTenths(disk.commits / seconds),
    queued: disk.queued,
    read_us: disk.read_us || null,
    write_us: disk.write_us || null,
  }))
}

function ioOf(volumes: readonly Measured[]): Io {
  return {
    read: rateOf(volumes, 'read'),
    write: rateOf(volumes, 'write'),
    errors_per_second: toTenths(sum(volumes.map(one => one.errors / one.interval))),
    in_flight: sum(volumes.map(one => one.in_flight)),
  }
}

function rateOf(volumes: readonly Measured[], kind: 'read' | 'write'): Rate {
  const all = volumes.map(one => one[kind])
  const ops = sum(all.map(one => one.ops))
  return {
    iops: toTenths(sum(volumes.map(one => one[kind].ops / one.interval))),
    bytes_per_second: Math.round(sum(volumes.map(one => one[kind].bytes / one.interval))),
    mean_us: ops > 0 ? Math.round((1e6 * sum(all.map(one => one.seconds))) / ops) : null,
    p99_us: quantileUs(all, 0.99),
  }
}

/**
 * Returns a percentile of the latency in microseconds, or null without requests. It merges the
 * histograms, because percentiles themselves cannot be averaged.
 */
export function quantileUs(all: readonly Completed[], share: number): number | null {
  const counts = new Map<number, number>()
  for (const [text, count] of all.flatMap(one => Object.entries(one.buckets))) {
    const bound = text === '+Inf' ? Number.POSITIVE_INFINITY : Number(text)
    counts.set(bound, (counts.get(bound) ?? 0) + count)
  }
  let rank = share * sum([...counts.values()])
  for (const [bound, count] of [...counts].sort(([a], [b]) => a - b)) {
    if (rank <= count) return Math.round(1e6 * Math.min(boundMax, (bound / 2) * (1 + rank / count)))
    rank -= count
  }
  return null
}

/** Returns a latency that the slowest request has exceeded, in microseconds, or 0 without requests. */
export function longestUs(all: readonly Completed[]): number {
  const bounds = all.flatMap(one => Object.keys(one.buckets))
  const lower = bounds.map(text => (text === '+Inf' ? boundMax : Number(text) / 2))
  return Math.round(1e6 * lower.reduce((a, b) => Math.max(a, b), 0))
}

function toTenths(value: number): number {
  return Math.round(10 * value) / 10
}
