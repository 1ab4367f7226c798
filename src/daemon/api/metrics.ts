// Renders the metrics endpoint in the Prometheus text format. It emits the control process's
// metrics and appends those of the data process.

import type { DiskHealth } from '../../common/disk-health.ts'
import type { MountedUsage, Usage } from '../../common/fill.ts'
import { gauge } from '../../common/text/prometheus.ts'
import type { TimeReport } from '../../data/protocol.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import type { DiskHealthMonitor } from '../../disk/health-monitor.ts'
import type { StatusView } from '../../services/cluster/health/status.ts'
import { coveredCodes, plannedCodes } from '../../services/monitoring/alerts/changes.ts'
import type { SpaceWatch } from '../../services/volume/space/watch.ts'
import { volumeViews } from '../../services/volume/volume-view.ts'
import type { ReportSources } from '../own-report.ts'
import type { PeerState } from '../peer-state.ts'
import { clusterLines, spaceLines } from './cluster-metrics.ts'
import { serviceLines } from './service-metrics.ts'
import { coverageLines, siteLines } from './site-metrics.ts'

const healthValues = { ok: 0, warn: 1, error: 2 } as const
const volumeValues = {
  ok: 0,
  incomplete: 0,
  deleted: 0,
  deleting: 0,
  retained: 0,
  unknown: Number.NaN,
  degraded: 1,
  blocked: 2,
  empty: 2,
} as const

/** Returns the metrics text. Metrics whose source is unavailable are omitted. */
export async function controlMetrics(
  { cluster, peer, mountUsages }: ReportSources & { peer: PeerState },
  version: string,
  status: () => Promise<StatusView>,
  diskHealth: DiskHealthMonitor,
  spaceWatch: SpaceWatch,
): Promise<string> {
  const isMember = peer.isConnected && peer.peerId !== null
  // Metrics matter most during a failure, so an unreadable source must not fail the request.
  const found = isMember ? await status().catch(() => undefined) : undefined
  const lines = [
    '# HELP shoal_build_info Version of the control process.',
    '# TYPE shoal_build_info gauge',
    `shoal_build_info{version="${version}"} 1`,
    '# HELP shoal_control_connected Whether the data process runs and answers the control process.',
    '# TYPE shoal_control_connected gauge',
    `shoal_control_connected ${peer.isConnected && !peer.isHung ? 1 : 0}`,
    '# HELP shoal_control_resident_bytes Resident memory of the control process.',
    '# TYPE shoal_control_resident_bytes gauge',
    `shoal_control_resident_bytes ${process.memoryUsage.rss()}`,
    ...smartLines([...diskHealth.readings()]),
    ...fileSystemLines(mountUsages?.() ?? []),
  ]
  // Each request would outlast the scrape.
  if (peer.isHung) return `${lines.join('\n')}\n`
  if (isMember) {
    if (found) lines.push(...healthLines(found), ...capacityLines(found))
    const state = await cluster.state().catch(() => undefined)
    if (state) lines.push(...peerLines(state, peer.peerId))
    if (state) lines.push(...volumeLines(state, peer), ...recycleBinLines(state))
    if (state) lines.push(...(await serviceLines(state, peer.peerId)))
    const time = await cluster.time().catch(() => undefined)
    if (state && time) lines.push(...clockLines(state, time))
    const nowMs = await cluster.nowMs().catch(() => undefined)
    if (state && nowMs) lines.push(...siteLines(state, peer.peerId, nowMs))
    if (state?.is_leader && found && nowMs)
      lines.push(...clusterLines(state, found, nowMs), ...spaceLines(state, spaceWatch))
    if (state && nowMs) lines.push(...coverageLines(state, nowMs))
  }
  const data = await cluster.data.request('metrics.get', {}).catch(() => ({ text: '' }))
  return `${lines.join('\n')}\n${data.text}`
}

/** Ties the scraped target to the label `peer` of the leader's metrics. */
function peerLines(state: ClusterState, self: number | null): string[] {
  return gauge('shoal_peer_info', 'The name of this peer.', [[{ peer: peerName(state, self) }, 1]])
}

/**
 * Returns the Prometheus metrics about volumes. Like the data process's volume metrics, they cover
 * only the volumes that are attached to this peer.
 */
function volumeLines(state: ClusterState, peer: PeerState): string[] {
  const here = new Set(
    state.volumes
      .filter(one => one.attachments.some(held => held.peer === peer.peerId))
      .map(one => one.id),
  )
  const views = volumeViews(state, id => peer.presenceOf(id)).filter(one => here.has(one.id))
  return [
    '# HELP shoal_volume_health Health of a volume: 0 all replicas in sync, 1 degraded, 2 I/O blocked.',
    '# TYPE shoal_volume_health gauge',
    ...views.map(one => `shoal_volume_health{volume="${one.name}"} ${volumeValues[one.state]}`),
  ]
}

const usageGauges: [name: string, help: string, field: keyof Usage][] = [
  ['shoal_file_system_used_bytes', 'Used space of the file system on a volume.', 'usedBytes'],
  ['shoal_file_system_free_bytes', 'Space that programs can still use in it.', 'freeBytes'],
  ['shoal_file_system_used_inodes', 'Used inodes of the file system on a volume.', 'usedInodes'],
  ['shoal_file_system_free_inodes', 'Inodes that programs can still use in it.', 'freeInodes'],
]

/** Returns the Prometheus metrics about the file systems that this peer has mounted. */
function fileSystemLines(mounts: readonly MountedUsage[]): string[] {
  return usageGauges.flatMap(([name, help, field]) =>
    gauge(
      name,
      help,
      mounts.map(({ volume, usage }) => [{ volume }, usage[field]]),
    ),
  )
}

function recycleBinLines(state: ClusterState): string[] {
  return [
    '# HELP shoal_recycle_bin_volumes Deleted volumes that can be restored and still take space.',
    '# TYPE shoal_recycle_bin_volumes gauge',
    `shoal_recycle_bin_volumes ${state.volumes.filter(one => one.recycled).length}`,
  ]
}

/**
 * Returns the Prometheus metrics about the clocks of the peers. The leader measures the offsets,
 * and reports those of single peers only if they are skewed.
 */
function clockLines(state: ClusterState, { offset_ms, skewed }: TimeReport): string[] {
  return [
    '# HELP shoal_clock_skew_seconds By how much a skewed clock is ahead of the others.',
    '# TYPE shoal_clock_skew_seconds gauge',
    ...skewed.map(
      one =>
        `shoal_clock_skew_seconds{peer="${peerName(state, one.peer)}"} ${one.offset_ms / 1000}`,
    ),
    '# HELP shoal_cluster_time_offset_seconds By how much most clocks are ahead of the cluster time.',
    '# TYPE shoal_cluster_time_offset_seconds gauge',
    ...(offset_ms === null ? [] : [`shoal_cluster_time_offset_seconds ${offset_ms / 1000}`]),
    '# HELP shoal_expiry_suspended Whether locks and retention times wait for the clocks to agree.',
    '# TYPE shoal_expiry_suspended gauge',
    `shoal_expiry_suspended ${state.clock.suspended_ms === null ? 0 : 1}`,
  ]
}

const ratio = (percent: number | null) => (percent === null ? null : percent / 100)

const smartGauges: [name: string, help: string, value: (health: DiskHealth) => number | null][] = [
  [
    'shoal_disk_failing',
    'Whether the drive reports that it is failing.',
    ({ verdict }) => (verdict === 'unknown' ? null : Number(verdict === 'failing')),
  ],
  ['shoal_disk_wear_ratio', 'Used part of the rated endurance.', one => ratio(one.wear_percent)],
  [
    'shoal_disk_spare_ratio',
    'Remaining part of the spare blocks.',
    one => ratio(one.spare_percent),
  ],
  ['shoal_disk_temperature_celsius', 'Temperature of the drive.', one => one.temperature_celsius],
  ['shoal_disk_media_errors', 'Media errors that the drive has counted.', one => one.media_errors],
]

/**
 * Returns the Prometheus metrics with the SMART data of the local disks. Values that a drive does
 * not report are omitted.
 */
function smartLines(disks: readonly [number, DiskHealth][]): string[] {
  return smartGauges.flatMap(([name, help, valueIn]) => {
    const known = disks.filter(([, health]) => valueIn(health) !== null)
    const samples = known.map(([disk, health]) => `${name}{disk="${disk}"} ${valueIn(health)}`)
    return known.length > 0 ? [`# HELP ${name} ${help}`, `# TYPE ${name} gauge`, ...samples] : []
  })
}

function capacityLines({ capacity }: StatusView): string[] {
  return [
    '# HELP shoal_policy_available_bytes Bytes that clients can write until the first disk is full.',
    '# TYPE shoal_policy_available_bytes gauge',
    ...capacity.policies
      .filter(policy => policy.available !== null)
      .map(({ name, available }) => `shoal_policy_available_bytes{policy="${name}"} ${available}`),
  ]
}

/** Returns the Prometheus metrics with the findings of the status. */
export function healthLines(status: StatusView): string[] {
  return [
    '# HELP shoal_health_status Health of the cluster: 0 ok, 1 warn, 2 error.',
    '# TYPE shoal_health_status gauge',
    `shoal_health_status ${healthValues[status.health]}`,
    '# HELP shoal_health_detail One for each reason why the cluster is not healthy.',
    '# TYPE shoal_health_detail gauge',
    ...new Set(
      status.reasons.map(
        ({ code, severity }) => `shoal_health_detail{code="${code}",severity="${severity}"} 1`,
      ),
    ),
    ...gauge(
      'shoal_health_planned',
      'One for each of those reasons that the maintenance of a peer explains.',
      [...plannedCodes(status.reasons)].map(code => [{ code }, 1]),
    ),
    ...gauge(
      'shoal_health_consequence',
      'One for each of those reasons that follows from another, which is at least as severe.',
      [...coveredCodes(status.reasons)].map(code => [{ code }, 1]),
    ),
    ...gauge(
      'shoal_survives',
      'Whether I/O would continue after the loss of any one part of this kind.',
      (status.survival ?? []).map(one => [
        { fault: one.fault },
        Number(one.outcome === 'continues'),
      ]),
    ),
  ]
}
