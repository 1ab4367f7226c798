// Keeps the recovery points of a secondary after its promotion or the deletion of its mirror
// (docs/internals/mirrors.md). The operator then needs them most, and many are past their expiry.
import { keptPoints, spanMsOf } from '../../common/retention.ts'
import type { DocumentWrite } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import {
  type ClusterState,
  type MirrorRecord,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../data/state.ts'
import { volumeWithId } from '../lookups.ts'
import { volumeById } from '../sites.ts'
import { pointTerms, type Term } from './obligations.ts'

/** The retention of a former secondary. Times are in ms of cluster time. */
interface FormerSecondary {
  volumes: number[]
  terms: Term[]
  /** When its newest point had arrived. */
  newest_ms: number
  /** When it ceased to be a secondary. */
  ended_ms: number
}

/** The key is the ID of the mirror's first volume. */
const formerSecondaries = new Collection<FormerSecondary>('former-secondary')

/** Returns the snapshots of a volume that are recovery points of a mirror. */
export function pointSnapshots(volume: VolumeRecord): SnapshotRecord[] {
  return snapshotsOf(volume).filter(one => one.name.startsWith('mirror-'))
}

/** Returns the writes for the commit in which a mirror may cease to be a secondary. */
export function continueRetention(
  state: ClusterState,
  mirror: MirrorRecord,
  nowMs: number,
): DocumentWrite[] {
  const first = volumeById(state, mirror.volumes[0]!)
  const newest = pointSnapshots(first).at(-1)
  if (mirror.state.role !== 'secondary' || !newest) return []
  const { volumes } = mirror
  const terms = pointTerms(state, mirror)
  const record = { volumes, terms, newest_ms: newest.created_ms, ended_ms: nowMs }
  return [formerSecondaries.write(state, `${first.id}`, record, first.id)]
}

/**
 * Returns `VOLUME_ID/IDENTITY` for each point that a former secondary still keeps. The points age as if the
 * newest had arrived at the promotion, so the outage before that costs none of them.
 */
export function pointsKeptAfterPromotion(state: ClusterState, nowMs: number): string[] {
  return [...formerSecondaries.all(state).values()].flatMap(record =>
    record.volumes.flatMap(id => {
      const volume = volumeWithId(state, id)
      const kept = volume ? keptOf(volume, record, nowMs) : []
      return kept.map(one => `${id}/${one.identity}`)
    }),
  )
}

function keptOf(
  volume: VolumeRecord,
  { terms, newest_ms, ended_ms }: FormerSecondary,
  nowMs: number,
): SnapshotRecord[] {
  const received = pointSnapshots(volume).filter(one => one.created_ms <= newest_ms)
  const ageMsOf = (point: SnapshotRecord) => newest_ms - point.created_ms + (nowMs - ended_ms)
  return terms.flatMap(term =>
    term.keep.flatMap(tier => {
      const lifeMs = spanMsOf([tier]) + tier.period_ms
      return keptPoints(received, { ...term, keep: [tier] }).filter(one => ageMsOf(one) < lifeMs)
    }),
  )
}
