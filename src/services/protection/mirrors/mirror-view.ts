// Presents a mirror to the operator, as a pure function of the cluster state and the time.

import {
  type ClusterState,
  type JobError,
  type JobStatus,
  type MirrorRecord,
  type MirrorRole,
  peerName,
} from '../../../data/state.ts'
import {
  isMirrorLate,
  mirrorJobId,
  mirrorLagMs,
  runnerOf,
  snapshotWith,
  volumeById,
} from '../../../state/sites.ts'
import { isWaiting } from '../../tasks/queues.ts'
import { partnerOf } from './partner-ids.ts'
import { mayDecrypt } from './plain-copies.ts'
import { dueMsOf, isRequested, mirrorPlacement } from './points.ts'
import { remotePolicyOf } from './remote-policies.ts'

const minuteMs = 60_000

/**
 * The recovery points that a secondary keeps by default: one for each 5 minutes of an hour, for
 * each hour of a day, and for each day of a week.
 */
export const defaultRetention: [number, number][] = [
  [5 * minuteMs, 12],
  [60 * minuteMs, 24],
  [1440 * minuteMs, 7],
]

/** The conditions of a mirror, from the most urgent. `initial` lasts until the first point is complete. */
export const mirrorStates = [
  'diverged',
  'paused',
  'failed',
  'late',
  'waiting',
  'initial',
  'syncing',
  'ok',
] as const

/** The status of a job. Progress is in bytes. */
export interface JobView {
  /** The peer that runs the job, if it has work in this cluster. */
  peer: string | null
  progress: { done: number; total: number } | null
  error: JobError | null
}

/** One side of a mirror. Times are in RFC 3339 format, and the limit is in bytes per second. */
export interface MirrorView extends JobView {
  name: string
  role: MirrorRole
  state: (typeof mirrorStates)[number]
  /** The name of the other cluster, and that of the remote that leads to it. */
  partner: string
  remote: string | null
  /** The policy that this side has requested for the copies, if that is known. */
  remote_policy: string | null
  /** Whether the copies of encrypted volumes may be unencrypted. */
  decrypt: boolean
  volumes: string[]
  every_ms: number
  limit: number | null
  keep: { period_ms: number; count: number }[]
  paused: boolean
  /**
   * Whether this side gives up the role of primary by itself when the other was promoted, provided
   * that its volumes are detached and unwritten.
   */
  auto_yield: boolean
  /** The newest recovery point that both sides have. `snapshot` is its name on each volume. */
  last_point: { snapshot: string | null; taken_at: string } | null
  lag_ms: number | null
  /**
   * Whether a recovery point that the operator has asked for has yet to be confirmed by the
   * secondary.
   */
  sync_pending: boolean
  /** Whether the primary was demoted, so that a promotion of this side loses nothing. */
  handed_over: boolean
}

/** Presents the status of a job. `runnerKey` is as in `Job`, or null while the job has no work. */
export function jobView(
  state: ClusterState,
  runnerKey: string | null,
  { progress, error }: JobStatus,
): JobView {
  const runner = runnerKey === null ? null : runnerOf(state, runnerKey)
  return {
    peer: runner === null ? null : peerName(state, runner),
    progress: progress && { done: progress[0], total: progress[1] },
    error,
  }
}

/** Presents a mirror at the cluster time `nowMs`. */
export function mirrorView(state: ClusterState, mirror: MirrorRecord, nowMs: number): MirrorView {
  const { role, base, is_handed_over } = mirror.state
  const { every_ms, limit, keep, is_paused } = mirror.settings
  const volumes = mirror.volumes.map(id => volumeById(state, id))
  const isIdle = role === 'secondary' || is_paused
  return {
    name: mirror.name,
    role,
    state: conditionOf(state, mirror, nowMs),
    partner: mirror.partner_name,
    remote: state.sites.remotes.find(one => one.cluster === partnerOf(state, mirror))?.name ?? null,
    remote_policy: remotePolicyOf(state, mirror),
    decrypt: mayDecrypt(state, mirror),
    volumes: volumes.map(one => one.name),
    every_ms,
    limit,
    keep: keep.map(([period_ms, count]) => ({ period_ms, count })),
    paused: is_paused,
    auto_yield: mirror.settings.auto_yield ?? false,
    last_point: base && {
      snapshot: snapshotWith(volumes[0]!, base.id)?.name ?? null,
      taken_at: new Date(base.taken_ms).toISOString(),
    },
    lag_ms: mirrorLagMs(state, mirror, nowMs),
    sync_pending: role !== 'secondary' && isRequested(state, mirror),
    handed_over: is_handed_over,
    ...jobView(
      state,
      isIdle ? null : mirrorJobId(mirror),
      is_paused ? { progress: null, error: null } : mirror.status,
    ),
  }
}

function conditionOf(
  state: ClusterState,
  mirror: MirrorRecord,
  nowMs: number,
): MirrorView['state'] {
  const { role, base, current, incoming, is_diverged } = mirror.state
  if (is_diverged) return 'diverged'
  if (mirror.settings.is_paused) return 'paused'
  if (mirror.status.error) return 'failed'
  if (isMirrorLate(state, mirror, nowMs)) return 'late'
  const isDue = role !== 'secondary' && dueMsOf(state, mirror) <= nowMs
  if (isDue && isWaiting(state, mirrorPlacement(mirror))) return 'waiting'
  if (!base) return 'initial'
  const isBusy = role === 'secondary' ? incoming : current || role !== 'primary'
  return isBusy ? 'syncing' : 'ok'
}
