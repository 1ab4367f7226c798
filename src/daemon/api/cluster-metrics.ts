// Renders the metrics that describe the whole cluster. Only the leader exports them, so that a sum over
// all peers counts each object once.

import { parseSignInTokenName } from '../../common/sign-in.ts'
import { gauge, type Sample } from '../../common/text/prometheus.ts'
import {
  type ClusterState,
  isActive,
  isInMaintenance,
  policyName,
  snapshotsOf,
  type VolumeRecord,
} from '../../data/state.ts'
import { snapshotLimitsInBytes } from '../../services/cluster/capacity/space-limits.ts'
import type { StatusView } from '../../services/cluster/health/status.ts'
import { type ProjectView, projectViews } from '../../services/cluster/projects/projects.ts'
import type { SpaceWatch } from '../../services/volume/space/watch.ts'
import { projectLookup } from '../../state/documents/projects.ts'
import { lastScrubs } from '../../state/documents/scrub-records.ts'

/**
 * Returns the Prometheus metrics about the whole cluster, which only the leader reports. `nowMs` is
 * the cluster time.
 */
export function clusterLines(state: ClusterState, status: StatusView, nowMs: number): string[] {
  return [
    ...memberLines(state, status, nowMs),
    ...taskLines(status),
    ...volumeLines(state, nowMs),
    ...projectLines(state),
  ]
}

function memberLines(state: ClusterState, { peers, disks }: StatusView, nowMs: number): string[] {
  const lastScrub = lastScrubs(state)
  const peerStates = ['up', 'suspect', 'down', 'draining', 'out']
  return [
    ...gauge(
      'shoal_peers',
      'Peers in each state.',
      peerStates.map(one => [{ state: one }, peers.filter(peer => peer.state === one).length]),
    ),
    ...gauge('shoal_disks', 'Disks in each state.', [
      [{ state: 'in' }, disks.in],
      [{ state: 'down' }, disks.down],
      [{ state: 'leaving' }, disks.total - disks.in - disks.down],
    ]),
    ...gauge(
      'shoal_disk_scrub_age_seconds',
      'Time since the last complete scrub of a disk.',
      state.disks.map(({ id }) => [{ disk: id }, lastScrub(id) && (nowMs - lastScrub(id)!) / 1000]),
    ),
    ...gauge(
      'shoal_peer_maintenance',
      'Whether a peer is in maintenance.',
      state.peers.map(peer => [{ peer: peer.name }, Number(isInMaintenance(peer, nowMs))]),
    ),
    ...gauge(
      'shoal_token_expiry_seconds',
      'Time until an API token expires; negative once it has.',
      state.api_tokens
        .filter(one => !parseSignInTokenName(one.name))
        .map(one => [{ token: one.name }, (one.expires_ms - nowMs) / 1000]),
    ),
  ]
}

/**
 * Returns the Prometheus metrics about background tasks. Resyncs are left out, because there is one
 * task for each PG.
 */
function taskLines({ tasks }: StatusView): string[] {
  const shown = tasks.filter(one =>
    ['rebuild', 'rebalance', 'drain', 'replace', 'scrub'].includes(one.kind),
  )
  const samples = (value: (task: StatusView['tasks'][number]) => number | null) =>
    shown.map((task): Sample => [{ task: task.id, kind: task.kind }, value(task)])
  return [
    ...gauge(
      'shoal_task_progress_ratio',
      'Finished part of a rebuild, rebalance, drain or scrub.',
      samples(({ done, total }) => (total > 0 ? done / total : null)),
    ),
    ...gauge(
      'shoal_task_remaining_seconds',
      'Estimated time until it has finished.',
      samples(task => task.eta_seconds),
    ),
  ]
}

function volumeLines(state: ClusterState, nowMs: number): string[] {
  const volumes = state.volumes.filter(isActive)
  const samples = (value: (volume: (typeof volumes)[number]) => number | null) =>
    volumes.map((one): Sample => [{ volume: one.name }, value(one)])
  const projectOf = projectLookup(state)
  const labelsOf = ({ name, policy }: VolumeRecord) => ({
    volume: name,
    project: projectOf(name)?.name ?? '',
    policy: policyName(state, policy),
  })
  return [
    ...gauge(
      'shoal_volume_info',
      'Always 1. It joins the metrics of a volume with its project and its policy.',
      volumes.map((one): Sample => [labelsOf(one), 1]),
    ),
    ...gauge(
      'shoal_volume_size_bytes',
      'Size of a volume.',
      samples(one => one.size_bytes),
    ),
    ...gauge(
      'shoal_volume_snapshots',
      'Snapshots of a volume.',
      samples(one => snapshotsOf(one).length),
    ),
    ...gauge(
      'shoal_volume_snapshot_age_seconds',
      'Age of the newest snapshot of a volume.',
      samples(one => {
        const newest = snapshotsOf(one).at(-1)
        return newest ? (nowMs - newest.created_ms) / 1000 : null
      }),
    ),
  ]
}

function projectLines(state: ClusterState): string[] {
  const views = projectViews(state)
  const of = (name: string, help: string, field: keyof ProjectView) =>
    gauge(
      name,
      help,
      views.map((one): Sample => [{ project: one.name }, one[field] as number | null]),
    )
  return [
    ...of('shoal_project_size_bytes', "Sum of the sizes of a project's volumes.", 'size'),
    ...of('shoal_project_size_limit_bytes', 'The limit on that sum.', 'size_max'),
    ...of('shoal_project_used_bytes', 'Space of a project, without redundancy.', 'used'),
    ...of('shoal_project_used_limit_bytes', 'The limit on that space.', 'used_max'),
    ...of('shoal_project_volumes', 'Volumes of a project, with the recycle bin.', 'volumes'),
    ...of('shoal_project_volumes_limit', 'The limit on those volumes.', 'volumes_max'),
    ...of('shoal_project_snapshots', 'Snapshots of a project.', 'snapshots'),
    ...of('shoal_project_snapshots_limit', 'The limit on those snapshots.', 'snapshots_max'),
    ...gauge(
      'shoal_project_backup_bytes',
      'What the backups of a project take in a target.',
      views.flatMap(({ name, backup_bytes }) =>
        Object.entries(backup_bytes).map(
          ([target, bytes]): Sample => [{ project: name, target }, bytes],
        ),
      ),
    ),
    ...gauge(
      'shoal_project_suspended',
      'Whether a project is suspended.',
      views.map((one): Sample => [{ project: one.name }, Number(one.suspended)]),
    ),
  ]
}

/** Returns the Prometheus metrics about the space that the leader has measured. */
export function spaceLines(state: ClusterState, watch: Pick<SpaceWatch, 'spaceOf'>): string[] {
  const limitOf = snapshotLimitsInBytes(state)
  const samples = (value: (volume: VolumeRecord) => Sample[1]) =>
    state.volumes.filter(isActive).map((one): Sample => [{ volume: one.name }, value(one)])
  return [
    ...gauge(
      'shoal_volume_used_bytes',
      'Space of a volume and its snapshots, without redundancy.',
      samples(one => watch.spaceOf(one.id)?.used),
    ),
    ...gauge(
      'shoal_volume_snapshot_bytes',
      'The part of it that only snapshots hold.',
      samples(one => watch.spaceOf(one.id)?.snapshots),
    ),
    ...gauge('shoal_volume_snapshot_limit_bytes', 'The limit on that part.', samples(limitOf)),
  ]
}
