// Finds the snapshots of a mirror's recovery points, and chooses the base of a transfer. These are pure
// functions of the cluster state.

import { ShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import { mutant } from '../../../common/mutants.ts'
import { timeStamp } from '../../../common/names.ts'
import {
  type ClusterState,
  type MirrorRecord,
  type RecoveryPoint,
  snapshotsOf,
} from '../../../data/state.ts'
import { precedesAcceptedLoss } from '../../../state/documents/accepted-loss.ts'
import { precedesStep } from '../../../state/documents/time-steps.ts'
import { memberIdentity, mirrorJobId, snapshotWith, volumeById } from '../../../state/sites.ts'
import type { Placement } from '../../tasks/queues.ts'
import { chainOf } from '../../volume/transfers/stream-ends.ts'
import type { Span } from '../jobs/job.ts'

/** The most recovery points that one side of a mirror reports, besides those that it holds. */
const pointsMax = 256

/**
 * Returns the name for the snapshots of a new point. It cannot be derived again later, because the point
 * records the time of its commit, which may fall into another second.
 */
export function pointName({ id, taken_ms }: Pick<RecoveryPoint, 'id' | 'taken_ms'>): string {
  return `mirror-${timeStamp(taken_ms)}-${id.slice(0, 4)}`
}

/**
 * Returns the mirror with this key, which both of its sides share.
 * @throws ShoalError `not_found`.
 */
export function findByKey({ sites }: ClusterState, key: string): MirrorRecord {
  const mirror = sites.mirrors.find(one => one.key === key)
  if (mirror) return mirror
  throw new ShoalError('not_found', 'one side of the mirror has been deleted', {
    next: 'delete the other side too; then create the mirror again, after renaming or deleting the copies',
  })
}

/** Returns whether an accepted loss in this cluster may have altered one of the snapshots of a point. */
export function isAltered(state: ClusterState, mirror: MirrorRecord, point: string): boolean {
  if (mutant('MirrorIgnoresLoss')) return false
  return mirror.volumes.some((id, index) => {
    const snapshot = snapshotWith(volumeById(state, id), memberIdentity(point, index))
    return snapshot !== undefined && precedesAcceptedLoss(state, id, snapshot.id)
  })
}

/** Returns the IDs of the points of which every volume has its unaltered snapshot, oldest first. */
export function pointsOf(state: ClusterState, mirror: MirrorRecord): string[] {
  const all = mirror.volumes.map(
    id => new Set(snapshotsOf(volumeById(state, id)).map(one => one.identity)),
  )
  const isComplete = (id: string) => all.every((own, index) => own.has(memberIdentity(id, index)))
  const held = [mirror.state.base, mirror.state.current].flatMap(point => point?.id ?? [])
  const points = new Set([...[...all[0]!].filter(isComplete).slice(-pointsMax), ...held])
  return [...points].filter(id => !isAltered(state, mirror, id))
}

/**
 * Returns what to send of each volume for `point`: the changes since
 * the newest unaltered point of `known` from which they all descend, or else everything.
 */
export function planSpans(
  state: ClusterState,
  mirror: MirrorRecord,
  point: string,
  known: readonly string[],
): { from: string | null; spans: Span[] } {
  const members = mirror.volumes.map((id, index) => {
    const volume = volumeById(state, id)
    const to = snapshotWith(volume, memberIdentity(point, index))
    invariant(to, 'a mirror holds the snapshots of the point that it sends')
    const earlier = chainOf(volume, to.layer).filter(one => one !== to)
    return { volume, to, ancestors: new Map(earlier.map(one => [one.identity, one])) }
  })
  const ancestor = (id: string, index: number) =>
    members[index]!.ancestors.get(memberIdentity(id, index))
  const isCommon = (id: string) =>
    known.includes(id) &&
    members.every((_, index) => ancestor(id, index)) &&
    !isAltered(state, mirror, id)
  const from = [...members[0]!.ancestors.keys()].findLast(isCommon) ?? null
  const spans = members.map(({ volume, to }, index) => ({
    volume,
    to,
    from: from === null ? null : ancestor(from, index)!,
  }))
  return { from, spans }
}

/**
 * Returns when a mirror's base, the newest point that both sides have, was taken or received, or 0
 * if there is none. Unlike the time in the point itself, this is always the time of this cluster.
 */
export function baseTimeMs(state: ClusterState, mirror: MirrorRecord): number {
  return snapshotWith(volumeById(state, mirror.volumes[0]!), mirror.state.base?.id)?.created_ms ?? 0
}

/**
 * Returns whether the operator has asked for a point that is newer than the base. A request from the future
 * predates a correction of the time by release 1.0, and would keep the mirror sending until that time.
 */
export function isRequested(state: ClusterState, mirror: MirrorRecord): boolean {
  const requestedMs = mirror.requested_ms > state.time_ms ? 0 : mirror.requested_ms
  return baseTimeMs(state, mirror) <= requestedMs
}

/** Returns the cluster time at which the sending side of a mirror next has work. */
export function dueMsOf(state: ClusterState, mirror: MirrorRecord): number {
  const { role, current, is_diverged } = mirror.state
  const baseMs = baseTimeMs(state, mirror)
  const isIdle = role === 'primary' && !current && !is_diverged && !isRequested(state, mirror)
  return isIdle && !precedesStep(state, baseMs) ? baseMs + mirror.settings.every_ms : 0
}

/** Returns where the job of a mirror runs. */
export function mirrorPlacement(mirror: MirrorRecord): Placement {
  return { id: mirrorJobId(mirror), kind: 'mirror', destination: mirror.partner }
}
