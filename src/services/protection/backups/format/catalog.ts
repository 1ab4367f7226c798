// Derives the state of each backup from the manifests and the notes in its target, as pure functions.
import { newLineage } from '../../../../common/lineage.ts'
import type { Bucket, ObjectEntry } from '../../../buckets/bucket.ts'
import {
  type BackupId,
  claimsIn,
  isDamageNote,
  type Manifest,
  type Note,
  type Position,
  timeIn,
  writerOf,
} from './layout.ts'
import type { ManifestRecord } from './manifests.ts'

/**
 * Why a backup counts only if the operator names it. - `unsigned`: it follows a signed backup of its
 * cluster. It is forged, or a peer of release 1.1 has taken it. - `late`: the target shows a past time,
 * which either its own time or the server's date exceeds. - `withheld`: the bucket keeps every version,
 * and the server refuses to deliver one of its manifest.
 */
export type Doubt = 'unsigned' | 'late' | 'withheld'

/** A backup, and what is known about it. Times are in ms of cluster time. */
export interface Entry extends BackupId {
  /** The backup's manifest without its list of parts, or null if the manifest is damaged. */
  manifest: Manifest | null
  /** The same for a volume and for those that were restored from it. Null without a manifest. */
  lineage: string | null
  /** The versions of the manifest that may be the right one. */
  versions: ObjectEntry[]
  /**
   * Whether the backup has a valid signature, so that only a holder of the target's key can have
   * written it.
   */
  isSigned: boolean
  doubt: Doubt | null
  /**
   * Whether this entry is only a name, and no backup. That is so if no version is a manifest of the
   * time in the name, and either the bucket keeps every version, or a real backup has the same
   * position. Deleting it as damaged would delete that backup.
   */
  isVoid: boolean
  /** Whether no damage is known in this backup, or in one that it builds on. */
  isIntact: boolean
  isPinned: boolean
  /** The identities of the snapshots that are known to have its content, because clones build on it. */
  equals?: string[]
  /**
   * The state of the group snapshot that this backup belongs to: `whole` if the target has a backup
   * of every volume in the group, and otherwise `unfinished` while a job still has to upload one of
   * the group's snapshots. Only `withGroupStates` sets this field.
   */
  groupState?: 'whole' | 'unfinished'
  /** Every object that it needs has passed a verification at this time or later. */
  verifiedMs: number | null
  /** When a test restore last gave the right content. */
  restoredMs: number | null
}

/** What has been read from a target. */
export interface Listing {
  records: readonly ManifestRecord[]
  /** The result of `trustedNotes`. */
  notes: readonly Note[]
  /** The full backups of the chains in which release 1.0 has found damage, which it did not locate. */
  marked: readonly Position[]
  /** The backups on which the chains of clones build, by `imageKey`. One that is gone is absent. */
  images?: ReadonlyMap<string, Entry>
}

type View = Pick<Bucket, 'keepsVersions' | 'asOfMs'>

const positionKey = ({ volume, chain, sequence }: Position) => `${volume}/${chain}/${sequence}`
const seriesKey = ({ volume, chain }: Position) => `${volume}/${writerOf(chain)}`

/** Returns what identifies the backup of an image in a target. */
export function imageKey(image: Position & { identity: string }): string {
  return `${positionKey(image)}/${image.identity}`
}

/**
 * Returns the notes that count. Release 1.1 signed none, so an unsigned note counts for an unsigned backup.
 * An unsigned pin counts for any, because it can only keep a backup.
 */
export function trustedNotes(
  notes: readonly (Note & { isSigned: boolean })[],
  records: readonly ManifestRecord[],
): Note[] {
  const at = (all: ManifestRecord[]) => new Set(all.map(one => positionKey(one.id)))
  const signedAt = at(records.filter(one => one.isSigned))
  const unsignedAt = at(records.filter(one => !signedAt.has(positionKey(one.id))))
  return notes.filter(
    one =>
      one.isSigned ||
      one.text === 'pinned' ||
      (one.text !== 'deleted' && unsignedAt.has(positionKey(one))),
  )
}

/** Returns an entry for each of `records`. `damaged` adds what could not be noted in the target. */
export function catalogOf(
  { records, notes, marked, images }: Listing,
  damaged: readonly Position[],
  view: View,
): Entry[] {
  const notesAt = Map.groupBy(notes, positionKey)
  const [damagedAt, markedAt] = [damaged, marked].map(all => new Set(all.map(positionKey)))
  const byIdentity = new Map<string, Entry>()
  const signedSeries = new Set<string>()
  const lineages = lineagesOf(records)
  const takenAt = new Set(records.filter(one => one.manifest).map(one => positionKey(one.id)))
  return records.map(record => {
    const { id, manifest, isSigned, versions } = record
    const texts = (notesAt.get(positionKey(id)) ?? []).map(note => note.text)
    const checkedMs = timeOfNote(texts, 'verified')
    const isSuspect = checkedMs === null && markedAt!.has(positionKey({ ...id, sequence: 0 }))
    const isDamaged =
      !manifest || isSuspect || texts.some(isDamageNote) || damagedAt!.has(positionKey(id))
    const image = manifest?.image
    const start = image
      ? images?.get(imageKey(image))
      : { isIntact: true, isSigned: true, verifiedMs: Infinity }
    const base =
      id.sequence === 0 ? start : byIdentity.get(`${id.volume}/${id.chain}/${manifest?.from}`)
    const isIntact = !isDamaged && base?.isIntact === true && (base.isSigned || !isSigned)
    const isVerified = isIntact && checkedMs !== null && base.verifiedMs !== null
    const entry = {
      ...id,
      manifest,
      lineage: lineages.get(record) ?? null,
      versions,
      isSigned,
      ...standingOf(record, view, {
        followsSigned: signedSeries.has(seriesKey(id)),
        isTaken: takenAt.has(positionKey(id)),
      }),
      isIntact,
      isPinned: texts.includes('pinned'),
      equals: [...new Set(claimsIn(texts).map(one => one.origin))],
      verifiedMs: isVerified ? Math.min(checkedMs, base.verifiedMs!) : null,
      restoredMs: timeOfNote(texts, 'restored'),
    }
    if (isSigned && !entry.doubt) signedSeries.add(seriesKey(id))
    const name = `${id.volume}/${id.chain}/${manifest?.identity}`
    if (manifest && !byIdentity.get(name)?.isSigned) byIdentity.set(name, entry)
    return entry
  })
}

/**
 * Returns the lineage of each backup, which identifies the volume whose history it belongs to. A
 * backup of release 1.0 names no volume. It counts as one of the volume that its cluster has backed
 * up next under this name, unless that is known to be younger.
 */
function lineagesOf(records: readonly ManifestRecord[]): Map<ManifestRecord, string> {
  const lineages = new Map<ManifestRecord, string>()
  const successors = new Map<string, ManifestRecord>()
  for (const record of records.toReversed()) {
    const { id, manifest } = record
    if (!manifest) continue
    const own = manifest.lineage ?? newLineage(writerOf(id.chain), manifest.volume_id ?? 0)
    if (manifest.volume_id !== undefined) successors.set(seriesKey(id), record)
    const next = successors.get(seriesKey(id)) ?? record
    const isYounger = (next.manifest!.volume_created_at ?? '') > manifest.taken_at
    lineages.set(record, next === record || isYounger ? own : lineages.get(next)!)
  }
  return lineages
}

function standingOf(
  { manifest, versions, isSigned, isDisputed, refusal }: ManifestRecord,
  { keepsVersions = false, asOfMs = Infinity }: View,
  { followsSigned, isTaken }: { followsSigned: boolean; isTaken: boolean },
): Pick<Entry, 'doubt' | 'isVoid'> {
  if (refusal && keepsVersions) return { doubt: 'withheld', isVoid: false }
  if (!manifest && !isDisputed)
    return { doubt: null, isVoid: keepsVersions || (isTaken && !refusal) }
  const isDatedLater = versions.every(one => one.isLate)
  const isTakenLater = manifest ? Date.parse(manifest.taken_at) > asOfMs : isDatedLater
  if (isDatedLater || isTakenLater) return { doubt: 'late', isVoid: isDatedLater && isTakenLater }
  return { doubt: followsSigned && !isSigned ? 'unsigned' : null, isVoid: false }
}

/** Returns whether a backup has a valid manifest that nothing calls into doubt. */
export function isConfirmed({ manifest, doubt }: Entry): boolean {
  return manifest !== null && doubt === null
}

/**
 * Returns the backups that the newest manifest of a volume lists, and that are gone without a note of their
 * deletion. Release 1.1 notes no deletion, but it also lists nothing in the manifest that precedes one.
 */
export function lostBackups(
  entries: readonly Entry[],
  notes: readonly Note[],
  hasKey: boolean,
): BackupId[] {
  const chainKey = ({ volume, chain }: Position) => `${volume}/${chain}`
  const present = entries.filter(one => one.manifest || !one.isVoid)
  const ends = new Map(present.map(one => [chainKey(one), one.sequence]))
  const deletions = Map.groupBy(
    notes.filter(one => one.text === 'deleted'),
    chainKey,
  )
  const readable = entries.filter(one => one.manifest && one.doubt !== 'late')
  const newest = new Map(readable.map(one => [seriesKey(one), one]))
  return [...newest.values()]
    .filter(one => one.isSigned || !hasKey)
    .flatMap(({ volume, manifest }) => (manifest!.previous ?? []).map(one => ({ ...one, volume })))
    .filter(id => {
      const kept = (deletions.get(chainKey(id)) ?? []).map(one => one.sequence - 1)
      return (ends.get(chainKey(id)) ?? -1) < Math.min(id.sequence, ...kept)
    })
}

function timeOfNote(texts: readonly string[], kind: string): number | null {
  const times = texts.filter(text => text.startsWith(`${kind}-`)).map(timeIn)
  return times.findLast(Number.isFinite) ?? null
}
