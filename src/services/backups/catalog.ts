// Derives the state of each backup from the manifests and the notes in its target, as a pure function.
import {
  type BackupId,
  isDamageNote,
  type Manifest,
  type Note,
  type Position,
  timeIn,
} from './layout.ts'

/** A backup, and what is known about it. Times are in ms of cluster time. */
export interface Entry extends BackupId {
  /** Null if it is damaged. */
  manifest: Manifest | null
  /** No damage is known in it, or in a backup that it builds on. */
  isIntact: boolean
  isPinned: boolean
  /** Every object that it needs has passed a verification at this time or later. */
  verifiedMs: number | null
  /** When a test restore last gave the right content. */
  restoredMs: number | null
}

/** What has been read from a target. */
export interface Listing {
  ids: readonly BackupId[]
  /** In the order of `ids`. */
  manifests: readonly (Manifest | null)[]
  notes: readonly Note[]
  /** The full backups of the chains in which release 1.0 has found damage, which it did not locate. */
  marked: readonly Position[]
}

const positionKey = ({ volume, chain, sequence }: Position) => `${volume}/${chain}/${sequence}`

/** Returns an entry for each of `ids`. `damaged` adds what could not be noted in the target. */
export function catalogOf(
  { ids, manifests, notes, marked }: Listing,
  damaged: readonly Position[],
): Entry[] {
  const notesAt = Map.groupBy(notes, positionKey)
  const [damagedAt, markedAt] = [damaged, marked].map(all => new Set(all.map(positionKey)))
  const byIdentity = new Map<string, Entry>()
  return ids.map((id, index) => {
    const manifest = manifests[index] ?? null
    const texts = (notesAt.get(positionKey(id)) ?? []).map(note => note.text)
    const checkedMs = timeOfNote(texts, 'verified')
    const isSuspect = checkedMs === null && markedAt!.has(positionKey({ ...id, sequence: 0 }))
    const isDamaged =
      !manifest || isSuspect || texts.some(isDamageNote) || damagedAt!.has(positionKey(id))
    const base =
      id.sequence === 0
        ? { isIntact: true, verifiedMs: Infinity }
        : byIdentity.get(`${id.chain}/${manifest?.from}`)
    const isIntact = !isDamaged && base?.isIntact === true
    const isVerified = isIntact && checkedMs !== null && base.verifiedMs !== null
    const entry = {
      ...id,
      manifest,
      isIntact,
      isPinned: texts.includes('pinned'),
      verifiedMs: isVerified ? Math.min(checkedMs, base.verifiedMs!) : null,
      restoredMs: timeOfNote(texts, 'restored'),
    }
    if (manifest) byIdentity.set(`${id.chain}/${manifest.identity}`, entry)
    return entry
  })
}

function timeOfNote(texts: readonly string[], kind: string): number | null {
  const times = texts.filter(text => text.startsWith(`${kind}-`)).map(timeIn)
  return times.findLast(Number.isFinite) ?? null
}
