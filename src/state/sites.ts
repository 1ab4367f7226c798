// Lookups in the records of mirrors and backups (docs/internals/mirrors.md), as pure functions of the
// cluster state. The jobs, the health findings and the expiry of snapshots share them.

import { createHash } from 'node:crypto'
import { isExcluded } from '../data/presence.ts'
import {
  type BackupJobRecord,
  type BackupPlace,
  type ClusterState,
  type MirrorRecord,
  peerName,
  type RestoreJobRecord,
  type SnapshotRecord,
  snapshotsOf,
  type VerifyJobRecord,
  type VolumeRecord,
} from '../data/state.ts'
import { defaultVerifications } from './documents/backup-records.ts'
import { hasLapsed } from './documents/runner-leases.ts'
import { volumeWithId } from './lookups.ts'

/** The time that a job may exceed two intervals before it counts as late. */
const graceMs = 60_000

/** Returns the identity of the snapshot that the volume at `index` has in a recovery point. */
export function memberIdentity(point: string, index: number): string {
  return (BigInt(`0x${point}`) ^ BigInt(index)).toString(16).padStart(32, '0')
}

/** Returns the volume with this ID, which must exist, as that of any job does. */
export function volumeById(state: ClusterState, id: number): VolumeRecord {
  return volumeWithId(state, id)!
}

/** Returns the volume's usable snapshot with this identity, if it has one. */
export function snapshotWith(
  volume: VolumeRecord,
  identity: string | undefined,
): SnapshotRecord | undefined {
  return snapshotsOf(volume).find(one => one.identity === identity)
}

/**
 * Returns `VOLUME_ID/IDENTITY` for each snapshot that a mirror, a backup job or a restore keeps
 * from deletion.
 */
export function heldSnapshots({ sites }: ClusterState): Set<string> {
  const held = new Set<string>()
  for (const { volumes, state } of sites.mirrors)
    for (const point of [state.base, state.current].filter(one => one !== null))
      for (const [index, id] of volumes.entries())
        held.add(`${id}/${memberIdentity(point.id, index)}`)
  for (const { volume, base, current } of sites.backups.filter(job => job.current))
    for (const run of [base, current].filter(one => one !== null))
      held.add(`${volume}/${run.identity}`)
  for (const { volume, in_place } of sites.restores.filter(job => !job.is_done))
    for (const planned of [in_place?.saved, in_place?.result])
      if (planned) held.add(`${volume}/${planned.identity}`)
  return held
}

/** Returns the IDs of the volumes that only a mirror or a restore may change. */
export function reservedVolumes({ sites }: ClusterState): Set<number> {
  return new Set([
    ...sites.mirrors.filter(one => one.state.role !== 'primary').flatMap(one => one.volumes),
    ...sites.restores.filter(one => !one.is_done).map(one => one.volume),
  ])
}

/** Returns whether clients can use the volume of a restore. An existing one is saved in a snapshot first. */
export function isServing(
  state: ClusterState,
  { volume: id, in_place }: RestoreJobRecord,
): boolean {
  const volume = volumeById(state, id)
  return Boolean(volume.fill && (!in_place || snapshotWith(volume, in_place.saved.identity)))
}

/** Returns the IDs of those reserved volumes that no client can use. */
export function withheldVolumes(state: ClusterState): Set<number> {
  const serving = state.sites.restores.filter(job => isServing(state, job))
  return reservedVolumes(state).difference(new Set(serving.map(job => job.volume)))
}

/**
 * Whether a restore has skipped damaged ranges of a volume, and the operator has not dismissed the warning.
 * No schedule backs it up meanwhile, because that backup would pass for the newest intact one.
 */
export function hasUnacceptedGaps({ sites }: ClusterState, volume: number): boolean {
  return sites.restores.some(one => one.volume === volume && one.is_done && !one.in_place?.result)
}

/**
 * Returns the peer that runs a job: one of the voters that are up, because only they can decrypt
 * credentials. Rendezvous hashing moves only the jobs of a peer that fails or returns. An excluded peer
 * may reach no current replica, and is avoided, as is one whose lease has lapsed.
 */
export function runnerOf(state: ClusterState, job: string): number | null {
  const up = state.peers.filter(peer => state.voters.includes(peer.id) && peer.state !== 'down')
  const preferred = up.filter(peer => !peer.witness && peer.state === 'in')
  const included = preferred.filter(peer => !isExcluded(state, peer.id))
  const score = (id: number) => createHash('sha256').update(`${job}/${id}`).digest().readUInt32BE()
  const working = [included, preferred].map(all => all.filter(one => !hasLapsed(state, one.id)))
  const ids = ([...working, included, preferred].find(peers => peers.length > 0) ?? up).map(
    peer => peer.id,
  )
  return ids.map(id => [score(id), id] as const).sort((a, b) => b[0] - a[0])[0]?.[1] ?? null
}

/** Returns the ID of a mirror's job. */
export function mirrorJobId({ name }: MirrorRecord): string {
  return `mirror-${name}`
}

/** Returns the ID of a backup job. */
export function backupJobId({
  volume,
  target,
}: Pick<BackupJobRecord, 'volume' | 'target'>): string {
  return `backup-${volume}-${target}`
}

/** Returns the ID of the job that restores a volume. */
export function restoreJobId({ volume }: RestoreJobRecord): string {
  return `restore-${volume}`
}

/** Returns the ID of the job that verifies a target. */
export function verifyJobId(target: string): string {
  return `verify-${target}`
}

/**
 * Returns the cluster time from which the next or the running pass of a verification is due. It is infinite
 * for the default one, until this cluster has backed a volume up to the target.
 */
export function verifyDueMs(state: ClusterState, job: VerifyJobRecord): number {
  if (job.finished_ms !== null) return job.finished_ms + job.schedule.every_ms
  if (!defaultVerifications.get(state, job.target)) return job.created_ms
  // A pass writes notes, and a cluster that only restores must not change another cluster's target.
  if (!state.sites.backups.some(one => one.target === job.target)) return Infinity
  // A target is often added for a restore, with which a pass would compete.
  return job.created_ms + job.schedule.every_ms
}

/** Returns the status of a verification. Without a planned pass, no retry could clear its last error. */
export function verifyStatus(state: ClusterState, job: VerifyJobRecord): VerifyJobRecord['status'] {
  return verifyDueMs(state, job) < Infinity ? job.status : { progress: null, error: null }
}

/** Whether a pass has not ended within an interval after it was due. */
export function isVerifyLate(state: ClusterState, job: VerifyJobRecord, nowMs: number): boolean {
  return nowMs - verifyDueMs(state, job) > job.schedule.every_ms + graceMs
}

/** Returns the age in ms of the newest point that the secondary has, or null before the first. */
export function mirrorLagMs(
  state: ClusterState,
  mirror: MirrorRecord,
  nowMs: number,
): number | null {
  const { base } = mirror.state
  if (!base) return null
  // A point was taken before it arrived here, whatever the clock of its sender showed.
  const arrivedMs = snapshotWith(volumeById(state, mirror.volumes[0]!), base.id)?.created_ms
  return Math.max(0, nowMs - Math.min(base.taken_ms, arrivedMs ?? Infinity))
}

/** Whether a mirror has missed two intervals. One whose primary was demoted is never late. */
export function isMirrorLate(state: ClusterState, mirror: MirrorRecord, nowMs: number): boolean {
  const { role, base } = mirror.state
  if (role === 'secondary' && base?.is_final) return false
  return hasMissedTwo(mirrorLagMs(state, mirror, nowMs) ?? 0, mirror.settings.every_ms)
}

/** Whether the last success of a schedule is so old that it has missed two intervals. */
export function hasMissedTwo(ageMs: number, everyMs: number): boolean {
  return ageMs > 2 * everyMs + graceMs
}

/** Whether a backup job has missed two intervals of one of its schedules. */
export function isBackupLate(
  { base }: BackupJobRecord,
  schedules: readonly { every_ms: number }[],
  nowMs: number,
): boolean {
  return base !== null && schedules.some(one => hasMissedTwo(nowMs - base.started_ms, one.every_ms))
}

/** Returns the address of a bucket or a directory, as the operator gives it. */
export function urlOf(place: BackupPlace): string {
  return place.type === 'directory'
    ? `file://${place.path}`
    : `s3://${place.bucket}/${place.prefix}`.slice(0, -1)
}

/** Returns the server of a bucket, or null for Amazon and for a directory. */
export function endpointOf(place: BackupPlace): string | null {
  return place.type === 's3' ? place.endpoint : null
}

/**
 * Returns the name of a voter that can decrypt credentials, unless the peer `self` is one. A witness cannot
 * decrypt those of backup targets.
 */
export function voterToAsk(
  state: ClusterState,
  self: number,
  opensTarget: boolean,
): string | undefined {
  const isWitness = state.peers.some(peer => peer.id === self && peer.witness)
  if (state.voters.includes(self) && !(opensTarget && isWitness)) return undefined
  const voter = runnerOf(state, `peer-${self}`)
  return voter === null || voter === self ? undefined : peerName(state, voter)
}
