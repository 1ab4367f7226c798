// Finds the ranges in which a volume may differ from one of its backups, so that a restore into that
// volume fetches and writes only those (docs/internals/backups.md). It needs a snapshot that is also in the
// chain.
import { mutant } from '../../../../common/mutants.ts'
import type { ClusterState, RestoreJobRecord, VolumeRecord } from '../../../../data/state.ts'
import { type TransferExport, unwrap } from '../../../../native.ts'
import { precedesAcceptedLoss } from '../../../../state/documents/accepted-loss.ts'
import { volumeById } from '../../../../state/sites.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import type { Attempt } from '../../../tasks/job.ts'
import { chainOf } from '../../../volume/transfers/stream-ends.ts'
import { inBackground } from '../../jobs/job.ts'
import type { Archive, Chain, Link } from '../format/archive.ts'
import { isConfirmed } from '../format/catalog.ts'
import { clusterTag } from '../format/layout.ts'
import { mergeRanges, type Range } from '../format/ranges.ts'
import { imageInPool, originName } from '../history/clone-backups.ts'
import { listChanges } from '../writing/upload.ts'

/**
 * The most ranges that a list of differences holds. Beyond that, ranges are joined, so some
 * unchanged data is restored too.
 */
const rangesMax = 200_000
/** The length of the ranges in which a volume is read. The addon lists the data of each in memory. */
const readBytes = 2 ** 30

/** A restore into an existing volume, which `target` exports. */
export interface Comparison {
  state: ClusterState
  archive: Archive
  chain: Chain
  job: RestoreJobRecord
  target: TransferExport
}

/**
 * Returns ranges outside which the volume has the content of the backup, or null if that is unknown. They
 * include whatever an earlier attempt has written.
 */
export async function differingRanges(
  comparison: Comparison,
  attempt: Attempt,
): Promise<Range[] | null> {
  // A lost block may be the reason for the restore, and no list of changes shows one.
  const isFirstAttempt = comparison.job.position.every(at => at === 0)
  const mayKeepData = async () => !isFirstAttempt || isReadable(comparison, attempt)
  return changedRanges(comparison, attempt.signal, mayKeepData)
}

/** Like `differingRanges`, but the caller must check that the rest of the volume can be read. */
export async function changedRanges(
  comparison: Comparison,
  signal: AbortSignal,
  mayKeepData = async () => true,
): Promise<Range[] | null> {
  const { archive, target } = comparison
  const common = (await commonSnapshot(comparison)) ?? commonImage(comparison)
  if (!common || !(await mayKeepData())) return null
  let { ranges } = await listChanges(target, common.name, signal)
  if (mutant('RollbackIgnoresLaterBackups')) return ranges
  for (const link of common.between) {
    const changes = await archive.changes(link)
    ranges = mergeRanges([...ranges, ...changes.ranges], rangesMax)
  }
  return ranges
}

/** Returns the image of a volume that is still a clone of the one on which the chain builds. */
function commonImage({ state, chain, job }: Comparison): { name: string; between: Link[] } | null {
  const { parent, conversion } = volumeById(state, job.volume)
  const isShared =
    parent && !conversion && parent.snapshot === imageInPool(state, chain)?.snapshot.id
  return isShared ? { name: originName, between: chain.links } : null
}

/** Returns the volume's snapshot that is nearest to the backup in its chain, and the increments between. */
async function commonSnapshot({
  state,
  archive,
  chain,
  job: { source, volume: id },
}: Comparison): Promise<{ name: string; between: Link[] } | null> {
  const volume = volumeById(state, id)
  if (!source.chain.includes(clusterTag(state.cluster_id))) return null
  if (!hasKeptItsData(state, volume, chain)) return null
  const names = new Map(chainOf(volume, volume.tree.top).map(one => [one.identity, one.name]))
  const distance = ({ sequence }: { sequence: number }) => Math.abs(sequence - source.sequence)
  const [nearest] = (await archive.backups(source.volume))
    .filter(one => one.chain === source.chain && isConfirmed(one))
    .filter(one => names.has(one.manifest!.identity))
    .sort((one, other) => distance(one) - distance(other))
  if (!nearest) return null
  const isLater = nearest.sequence > source.sequence
  const longer = isLater ? await archive.chain(nearest).catch(refusalIn) : chain
  if (!('links' in longer)) return null
  const { identity } = nearest.manifest!
  const hasBoth =
    longer.links[nearest.sequence]!.identity === identity &&
    longer.links[source.sequence]!.identity === chain.links.at(-1)!.identity
  if (!hasBoth) return null
  const first = Math.min(nearest.sequence, source.sequence) + 1
  return {
    name: names.get(identity)!,
    between: longer.links.slice(first, first + distance(nearest)),
  }
}

/**
 * Returns whether a volume's snapshots still hold what this chain has backed up. That is not
 * certain after a recovery from outdated replicas, which changes snapshots and leaves no trace in
 * them.
 */
function hasKeptItsData(state: ClusterState, volume: VolumeRecord, { links }: Chain): boolean {
  const full = links[0]!.manifest
  if (full?.volume_id !== volume.id || full.incarnation !== state.incarnation) return false
  return !precedesAcceptedLoss(state, volume.id, full.snapshot_id ?? 0)
}

function isReadable({ state, job, target }: Comparison, attempt: Attempt): Promise<boolean> {
  const size = volumeById(state, job.volume).size_bytes
  return inBackground(attempt.signal, null, async transfer => {
    for (let start = 0; start < size; start += readBytes) {
      attempt.progress = () => [start, size]
      const result = await transfer.readThrough(target, { start, end: start + readBytes })
      if ('code' in result && result.code === 'io') return false
      unwrap(result)
    }
    return true
  })
}
