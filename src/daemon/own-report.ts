// Assembles the report of the local peer. The gossip feed publishes it, and the status reads it beside the
// reports of the other peers.
import { cacheFailureOf } from '../common/cache-failure.ts'
import type { DiskHealth } from '../common/disk-health.ts'
import { type Fill, fillOf, type MountedUsage } from '../common/fill.ts'
import type { Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import { faultyPaths } from '../common/path-faults.ts'
import type { PeerReport } from '../common/peer-report.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { Observations } from '../data/presence.ts'
import type { PathReport } from '../data/protocol.ts'
import type { ClusterState, VolumeRecord } from '../data/state.ts'
import { type PeerReports, reportDisks } from '../services/cluster/peer-reports.ts'
import type { PeerState } from './peer-state.ts'

/** The parts of the daemon that contribute to the report. */
export interface ReportSources {
  cluster: ClusterPort
  loops: Loops
  /** Yields the SMART data of the local disks. */
  health?: () => Iterable<[number, DiskHealth]>
  /** Returns the sizes in bytes to which disks can grow with their divided drives, by disk ID. */
  grownSizes?: () => Iterable<[number, number]>
  /** Returns what this peer has found on its machine. */
  machineFindings?: () => MachineFinding[]
  /** Returns the usage of the file systems that this peer has mounted. */
  mountUsages?: () => MountedUsage[]
}

/**
 * Returns this peer's complete report about its disks and its machine. `paths` are the network
 * paths that start at this peer.
 * @throws ShoalError `unavailable` or `timeout` if the data process does not respond.
 */
export async function readOwnReport(
  sources: ReportSources,
  state: ClusterState,
  paths: readonly PathReport[],
): Promise<PeerReport> {
  const { data } = sources.cluster
  const [disks, cache] = await Promise.all([
    data.request('disk.list', {}),
    data.request('cache.get', {}),
  ])
  const health = [...(sources.health?.() ?? [])].filter(([, one]) => hasReadings(one))
  const failures = sources.loops.failures()
  const path_faults = faultyPaths(paths)
  const cache_failure = cacheFailureOf(cache)
  const recorded = state.disks.map(disk => [disk.id, disk.size_bytes] as const)
  const sizes = new Map([...recorded, ...(sources.grownSizes?.() ?? [])])
  const findings = [...(sources.machineFindings?.() ?? []), ...unrecordedLogLoss(state)]
  const fills = ownFills(sources)
  return {
    ...reportDisks(disks, sizes),
    ...(health.length > 0 && { health }),
    ...(failures.length > 0 && { failures }),
    ...(path_faults.length > 0 && { path_faults }),
    ...(cache_failure && { cache_failure }),
    ...(findings.length > 0 && { findings }),
    ...(fills.length > 0 && { fills }),
  }
}

/** Only a leader records that a voter has lost its log. Without one, this tells the others. */
function unrecordedLogLoss({ lost_log, reachable, voters }: ClusterState): MachineFinding[] {
  if (!lost_log || reachable || voters.length < 2) return []
  const message = 'the consensus log is lost, corrupt or outdated, so that peer cannot vote'
  const next = 'check the system disk; the log is rebuilt once the other voters have a leader'
  return [{ health: 'warn', code: 'voter_lost_log', message, next }]
}

function ownFills({ mountUsages }: ReportSources): [number, Fill][] {
  return (mountUsages?.() ?? []).map(({ id, usage }) => [id, fillOf(usage)])
}

function hasReadings({ verdict, ...figures }: DiskHealth): boolean {
  return verdict !== 'unknown' || Object.values(figures).some(figure => figure !== null)
}

/** Returns the reports of all peers, of which the local one describes only its disks. */
export async function readDiskReports(cluster: ClusterPort, peer: PeerState): Promise<PeerReports> {
  return peer.reports(reportDisks(await cluster.data.request('disk.list', {})))
}

type Observer = ReportSources & { peer: PeerState }

/** Returns the lookup of the fill that the user of a volume has last reported. It needs no request. */
export function observeFills(observer: Observer): (volume: VolumeRecord) => Fill | undefined {
  const reports = observer.peer.reports({ disks: [], scrubs: [], fills: ownFills(observer) })
  const byPeer = new Map<number, Map<number, Fill>>()
  const fillsOn = (peer: number) =>
    byPeer.getOrInsertComputed(peer, () => new Map(reports.of(peer)?.fills))
  return ({ id, attachments }) => attachments.flatMap(one => fillsOn(one.peer).get(id) ?? [])[0]
}

/** Returns what is known about the peers, but not about their stores. It needs no request. */
export function observePeers({ peer, machineFindings }: Observer): Observations {
  const reports = peer.reports({ disks: [], scrubs: [], findings: machineFindings?.() ?? [] })
  return {
    self: peer.peerId,
    isPeerUnreachable: id => peer.presences.get(id) === 'down',
    hasFailedSystemDisk: id => reports.hasFailedSystemDisk(id),
    storeState: () => undefined,
  }
}

/** Returns what gossip and the data processes add to the cluster state. */
export async function readObservations(observer: Observer): Promise<Observations> {
  const reports = await readDiskReports(observer.cluster, observer.peer)
  const states = reports.storeStates()
  const unverified = reports.disksWhere(disk => disk.unverified)
  return {
    ...observePeers(observer),
    storeState: id => states.get(id),
    isUnverified: id => unverified.has(id),
  }
}
