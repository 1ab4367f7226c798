// Decides when the backup of a clone stores only what differs from its image, and when a restore makes it a
// clone again (docs/internals/backups.md). `BackupWriter` and `Backups` call it.
import { ShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import {
  type BackupJobRecord,
  type ClusterState,
  isActive,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../../../data/state.ts'
import { unwrap } from '../../../../native.ts'
import { unfinishedSnapshots } from '../../../../state/backup-queue.ts'
import { precedesAcceptedLoss } from '../../../../state/documents/accepted-loss.ts'
import { type OwnedSnapshot, parentOf } from '../../../../state/lookups.ts'
import { snapshotWith, volumeById } from '../../../../state/sites.ts'
import { chainOf } from '../../../volume/transfers/stream-ends.ts'
import { inBackground, type SiteContext, withSnapshot } from '../../jobs/job.ts'
import type { Archive, Chain } from '../format/archive.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import { claimNote, clusterTag, type ImageBackup, idOf, type Position } from '../format/layout.ts'
import { writtenBackups } from './history.ts'

/** The name by which an export of a clone lists its changes since its image (`Bitmap::ORIGIN` in Rust). */
export const originName = '@origin'
/** The longest that the first backup of a clone waits for that of its image. */
const waitMsMax = 6 * 3_600_000

/** Returns the jobs that do not wait for the first backup of their image, which is also among `jobs`. */
export function withoutWaitingClones(
  state: ClusterState,
  jobs: BackupJobRecord[],
): BackupJobRecord[] {
  const isAwaited = (job: BackupJobRecord) => {
    if (job.base || job.status.error) return false
    const sinceMs = unfinishedSnapshots(state, job)[0]?.created_ms ?? 0
    return state.time_ms - sinceMs < waitMsMax
  }
  const awaited = new Set(jobs.filter(isAwaited).map(job => `${job.target}/${job.volume}`))
  return jobs.filter(job => {
    const image = volumeById(state, job.volume).parent?.volume
    return job.base || job.current || !awaited.has(`${job.target}/${image}`)
  })
}

/** Returns a backup with exactly the content of the snapshot of which `clone` was made, if there is one. */
export async function findImage(
  context: SiteContext,
  archive: Archive,
  clone: VolumeRecord,
  signal: AbortSignal,
): Promise<ImageBackup | undefined> {
  const state = await context.cluster.state()
  const parent = parentOf(state, clone)
  if (!parent || clone.parent!.is_flattening || clone.conversion) return undefined
  if (mayBeAltered(state, parent)) return undefined
  const { volume, snapshot } = parent
  const { own } = await writtenBackups(state, archive, volume.name.split('~')[0]!, volume)
  const isSound = (one: Entry) =>
    isConfirmed(one) &&
    one.isIntact &&
    one.isSigned === archive.objects.signer.hasKey &&
    one.manifest!.size === snapshot.size_bytes
  const sound = own.filter(isSound)
  const isKnownEqual = ({ manifest, equals }: Entry) =>
    manifest!.identity === snapshot.identity || equals?.includes(snapshot.identity) === true
  // The newest is preferred, so that the retention can delete the older chains of the image.
  const newest = sound.at(-1)
  const isNewestEqual =
    newest && (isKnownEqual(newest) || (await hasSameContent(context, parent, newest, signal)))
  const found = isNewestEqual ? newest : sound.findLast(isKnownEqual)
  if (!found || !(await archive.chain(found, Infinity)).isComplete) return undefined
  const { identity, size } = found.manifest!
  return {
    ...idOf(found),
    identity,
    size,
    origin: { id: snapshot.id, identity: snapshot.identity },
  }
}

/**
 * Claims the backup of an image for the chain `dependent`, whose first snapshot has the identity `run`.
 * A deletion also writes its note before it looks for this one, so at least one of the two fails.
 * @throws ShoalError `conflict` if that backup is being deleted.
 */
export async function claimImage(
  archive: Archive,
  image: ImageBackup,
  dependent: Position,
  run: string,
) {
  await archive.notes.add(image, claimNote({ ...dependent, origin: image.origin.identity, run }))
  await archive.refuseIfDeleting(image)
}

/**
 * Checks after its upload that a backup still stands for the changes of a clone since its image.
 * @throws ShoalError `conflict`, after which the next attempt takes a full backup.
 */
export async function checkImage(
  state: ClusterState,
  archive: Archive,
  image: ImageBackup,
  clone: number,
): Promise<void> {
  const isClone = volumeById(state, clone).parent?.snapshot === image.origin.id
  if (isClone && (await archive.chain(image, Infinity)).isComplete) return
  throw new ShoalError(
    'conflict',
    'the image of the clone, or its backup, was removed during the upload',
  )
}

/**
 * Returns the snapshot in this cluster that has the content of the image on which a chain builds. A snapshot
 * that may have lost data does not count, because that may be the reason for the restore.
 */
export function imageInPool(state: ClusterState, { image }: Chain): OwnedSnapshot | undefined {
  // Any cluster has a snapshot of this ID, and a stream can give one any identity.
  if (!image?.chain.includes(clusterTag(state.cluster_id))) return undefined
  const isOrigin = ({ id, identity }: SnapshotRecord) =>
    id === image.origin.id && identity === image.origin.identity
  const volume = state.volumes.find(one => isActive(one) && snapshotsOf(one).some(isOrigin))
  const found = volume && { volume, snapshot: snapshotsOf(volume).find(isOrigin)! }
  return found && !mayBeAltered(state, found) ? found : undefined
}

function mayBeAltered(state: ClusterState, { volume, snapshot }: OwnedSnapshot): boolean {
  const hasLostData =
    state.damage.some(one => one.volume === volume.id) ||
    state.losses.some(loss => loss.lineages.some(([lineage]) => lineage === volume.lineage))
  if (hasLostData || precedesAcceptedLoss(state, volume.id, snapshot.id)) return true
  const parent = parentOf(state, volume)
  return parent !== null && mayBeAltered(state, parent)
}

/** Returns whether nothing was written between a snapshot and that of a backup of the same volume. */
async function hasSameContent(
  context: SiteContext,
  { volume, snapshot }: OwnedSnapshot,
  backup: Entry,
  signal: AbortSignal,
): Promise<boolean> {
  const other = snapshotWith(volume, backup.manifest!.identity)
  if (!other || !isActive(volume)) return false
  if (mutant('ImageUnequal')) return true
  const [from, to] = other.id < snapshot.id ? [other, snapshot] : [snapshot, other]
  const line = chainOf(volume, to.layer)
  if (!line.includes(from) || !line.includes(to)) return false
  if (precedesAcceptedLoss(await context.cluster.state(), volume.id, from.id)) return false
  const changes = await withSnapshot(context, { volume, from, to }, signal, source =>
    inBackground(signal, null, async one => unwrap(await one.changes(source, from.name, 0, 1))),
  )
  return changes.length === 0
}
