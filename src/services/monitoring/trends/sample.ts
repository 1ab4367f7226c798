// Turns one measurement of the whole cluster into the figures that are recorded. The functions are pure;
// `TrendRecorder` takes the measurements, and `OpenMinute` adds them up.
import {
  type ClusterState,
  headPeer,
  type PgRecord,
  type VolumeRecord,
} from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { projectKey, projectLookup } from '../../../state/documents/projects.ts'
import { attachedVolumes } from '../../../state/volume-subsets.ts'
import { type Activity, sum, type VolumeActivity } from '../../cluster/stats/activity.ts'
import { singleDiskShareMin } from '../../cluster/stats/delay.ts'
import { longestUs, type PeerReport, quantileUs } from '../../cluster/stats/stats-view.ts'
import { projectFigure } from './ownership.ts'
import {
  type Details,
  type Figures,
  figuresOf,
  keyOf,
  projectSubject,
  type Subject,
} from './period.ts'

/** One measurement, with the cluster state at its start and at its end. */
export interface Measurement {
  before: ClusterState
  state: ClusterState
  reports: readonly PeerReport[]
  seconds: number
  /** The volumes that had requests in flight at the start, by name. */
  waiting: ReadonlySet<string>
}

/** What a measurement adds to its minute. */
export interface Sample {
  seconds: number
  coverage: number
  /** A volume that several peers use has figures from each. */
  figures: Figures[]
  names: Record<string, string>
  /** The policies that share disks with each policy that had I/O, including itself. */
  pools: Map<number, number[]>
  unreported: string[]
  slowest: Details['slowest']
  /** Whether replicas were being copied. */
  isCopying: boolean
}

/** The I/O of one volume on one peer. */
interface Use {
  volume: VolumeRecord
  peer: number
  io: VolumeActivity
  links: Activity['links']
}

/** The disks that receive replicas of a policy, and those that may be their sources. */
interface Copies {
  targets: Set<number>
  sources: Set<number>
}

/** Returns the names of the volumes that had requests in flight at the end of a measurement. */
export function waitingVolumes(reports: readonly PeerReport[]): Set<string> {
  const all = reports.flatMap(({ activity }) => activity?.volumes ?? [])
  return new Set(all.filter(one => one.in_flight > 0).map(one => one.name))
}

/** Computes the figures of a measurement. */
export function sampleOf(measurement: Measurement): Sample {
  const { state, reports, seconds } = measurement
  const peerIds = new Map(state.peers.map(({ name, id }) => [name, id]))
  const replies = reports.flatMap(({ peer: name, activity }) => {
    const peer = peerIds.get(name)
    return activity && peer !== undefined ? { name, peer, activity } : []
  })
  const uses = replies.flatMap(({ peer, activity }) => usesOf(state, peer, activity))
  const disks = replies.flatMap(({ peer, activity }) => diskFigures(peer, activity))
  const pools = poolsOf(state, new Set(uses.map(one => one.volume.policy)))
  const copies = uses.length > 0 ? copiesOf(measurement) : new Map<number, Copies>()
  const names: Sample['names'] = {}
  const named = (figures: Figures, name: string) => {
    names[keyOf(figures)] = name
    return figures
  }
  const describeWaits = waitDescriber(measurement, disks, pools, copies)
  const usesByPeer = Map.groupBy(uses, one => one.peer)
  const projectOf = projectLookup(state)
  const ofVolume = (figures: Figures, { name }: VolumeRecord) =>
    named({ ...figures, project: projectFigure(projectOf(name), name) }, name)
  const figures = [
    totalOf({ kind: 'cluster', id: 0 }, uses),
    ...disks,
    ...replies.map(({ name, peer, activity }) => {
      const total = totalOf({ kind: 'peer', id: peer }, usesByPeer.get(peer) ?? [])
      return named({ ...total, volumes: activity.volumes.length }, name)
    }),
    ...uses.map(use => {
      const total = totalOf({ kind: 'volume', id: use.volume.id }, [use])
      return ofVolume({ ...total, ...describeWaits(use) }, use.volume)
    }),
    ...unmeasured(state, new Set(replies.map(one => one.peer))).map(({ volume, peer }) => {
      const known = { peer, policy: volume.policy, missing_s: Math.round(seconds) }
      return ofVolume(figuresOf({ kind: 'volume', id: volume.id }, known), volume)
    }),
    ...[...Map.groupBy(uses, one => projectOf(one.volume.name))].flatMap(([project, own]) =>
      project ? named(totalOf(projectSubject(projectKey(project)), own), project.name) : [],
    ),
    ...[...pools].map(([id, members]) => {
      const own = uses.filter(one => members.includes(one.volume.policy))
      return totalOf({ kind: 'pool', id }, own)
    }),
  ]
  const slowest = replies.flatMap(({ activity }) => slowestOf(state, activity))
  const unreported = reports.filter(one => !one.activity).map(one => one.peer)
  const coverage = seconds * replies.length
  return {
    seconds,
    coverage,
    figures,
    names,
    pools,
    unreported,
    slowest,
    isCopying: copies.size > 0,
  }
}

function volumeOrReader(state: ClusterState, name: string): VolumeRecord | undefined {
  return volumeNamed(state, name) ?? state.readers.find(one => one.name === name)
}

function usesOf(state: ClusterState, peer: number, { volumes, links }: Activity): Use[] {
  return volumes.flatMap(io => {
    const isIdle = io.read.ops + io.write.ops + io.errors + io.in_flight === 0
    const volume = isIdle ? undefined : volumeOrReader(state, io.name)
    return volume ? { volume, peer, io, links } : []
  })
}

function slowestOf(state: ClusterState, { slowest = [] }: Activity): Details['slowest'] {
  return slowest.flatMap(request => {
    const volume = volumeOrReader(state, request.volume)
    return volume ? { ...request, volume: volume.id } : []
  })
}

/** Returns the volumes that are in use on a peer which has not reported. They must not look idle. */
function unmeasured(state: ClusterState, reported: ReadonlySet<number>) {
  return attachedVolumes(state).flatMap(volume => {
    const users = [headPeer(volume), ...volume.attachments.map(one => one.peer)]
    const peer = users.find(one => one !== null && !reported.has(one))
    return typeof peer === 'number' ? { volume, peer } : []
  })
}

function diskFigures(peer: number, { disks }: Activity): Figures[] {
  return disks.map(({ id, commits, written_bytes, queued, read_us, write_us }) => {
    const latencies = { read_peak_us: read_us, write_peak_us: write_us }
    const work = { write_ops: commits, write_bytes: written_bytes, in_flight: queued }
    return figuresOf({ kind: 'disk', id }, { peer, ...work, ...latencies })
  })
}

function totalOf(subject: Subject, uses: readonly Use[]): Figures {
  const total = figuresOf(subject, {
    errors: sum(uses.map(one => one.io.errors)),
    in_flight: sum(uses.map(one => one.io.in_flight)),
    volumes: new Set(uses.map(one => one.volume.id)).size,
  })
  for (const kind of ['read', 'write'] as const) {
    const all = uses.map(one => one.io[kind])
    const ops = sum(all.map(one => one.ops))
    if (ops === 0) continue
    total[`${kind}_ops`] = ops
    total[`${kind}_bytes`] = sum(all.map(one => one.bytes))
    total[`${kind}_mean_us`] = Math.round((1e6 * sum(all.map(one => one.seconds))) / ops)
    total[`${kind}_peak_us`] = quantileUs(all, 0.99) ?? 0
    total.longest_us = Math.max(total.longest_us, longestUs(all))
  }
  return total
}

/** Returns the function that describes what the requests of a volume have waited for. */
function waitDescriber(
  { state, seconds, waiting }: Measurement,
  disks: readonly Figures[],
  pools: Sample['pools'],
  copies: ReadonlyMap<number, Copies>,
): (use: Use) => Partial<Figures> {
  const owners = new Map(state.disks.map(({ id, peer }) => [id, peer]))
  const written = new Map(disks.map(({ id, write_bytes }) => [id, write_bytes]))
  return ({ volume, peer, io, links }) => {
    const { ops, throttled_us, queued_us, members_us, awaited_us } = io.stages
    const where = { peer, policy: volume.policy }
    if (ops === 0) {
      const isStalled = waiting.has(io.name) && io.read.ops + io.write.ops + io.errors === 0
      return { ...where, stalled_s: isStalled ? Math.round(seconds) : 0 }
    }
    const [longest] = Object.entries(awaited_us).sort(([, a], [, b]) => b! - a!)
    const disk = longest?.[1] ? Number(longest[0]) : 0
    const share = disk === 0 ? 0 : Math.min(1, longest![1]! / members_us)
    const link = links?.find(one => one.peer === owners.get(disk))
    // Copies do not explain the wait for a single disk that takes no part in them.
    const nearby = pools
      .get(volume.policy)!
      .flatMap(policy => copies.get(policy) ?? [])
      .filter(one => share <= singleDiskShareMin || one.targets.has(disk) || one.sources.has(disk))
    const copied = nearby.flatMap(one => [...one.targets].map(id => written.get(id) ?? 0))
    return {
      ...where,
      limit_us: Math.round(throttled_us / ops),
      queue_us: Math.round(queued_us / ops),
      disks_us: Math.round(members_us / ops),
      disk,
      disk_percent: Math.round(100 * share),
      rtt_us: link?.rtt_us ?? 0,
      link_fault: link?.is_faulty ? 1 : 0,
      copying: nearby.length > 0 ? 1 : 0,
      copy_rate: Math.round(Math.max(0, ...copied) / seconds),
    }
  }
}

/** The disks of each placement table. A table that has not changed keeps its identity. */
const disksOfTables = new WeakMap<readonly PgRecord[], Set<number>>()

function poolsOf(state: ClusterState, busy: ReadonlySet<number>): Sample['pools'] {
  const disksOf = (id: number) => {
    const pgs = state.policies.find(one => one.id === id)?.pgs ?? []
    if (!disksOfTables.has(pgs)) disksOfTables.set(pgs, new Set(pgs.flatMap(pg => pg.in_sync)))
    return disksOfTables.get(pgs)!
  }
  const sharing = (id: number) =>
    [...busy].filter(other => other === id || !disksOf(id).isDisjointFrom(disksOf(other)))
  return new Map([...busy].map(id => [id, sharing(id)]))
}

/**
 * Returns the copies of each policy that were running at either end of a measurement, or ended
 * during it.
 */
function copiesOf({ before, state }: Measurement): Map<number, Copies> {
  const all = new Map<number, Copies>()
  for (const { id, pgs } of state.policies) {
    const earlierPgs = before.policies.find(one => one.id === id)?.pgs
    const copies: Copies = { targets: new Set(), sources: new Set() }
    for (const [index, pg] of pgs.entries()) {
      const earlier = earlierPgs?.[index] ?? pg
      const joined = pg.in_sync.filter(disk => !earlier.in_sync.includes(disk))
      const targets = [...joined, ...[pg, earlier].flatMap(one => one.joining?.disk ?? [])]
      if (targets.length === 0) continue
      for (const disk of targets) copies.targets.add(disk)
      for (const disk of earlier.in_sync) copies.sources.add(disk)
    }
    if (copies.targets.size > 0) all.set(id, copies)
  }
  return all
}
