// Holds each member's newest map record, newest digest and most recent events, so its size is
// bounded by the member count. `RecordExchange` owns it and serves anti-entropy syncs from it.
import { eventsPerPeerMax, syncGroups, syncRecordBytesMax } from '../limits.ts'
import { signatureBytes } from '../membership/keys.ts'
import { compareOrigins, type Kind, type Origin } from './types.ts'

/** The signed bytes of a record, which are forwarded unchanged, and what identifies them. */
export interface StoredRecord {
  origin: Origin
  body: { kind: Kind }
  bytes: Uint8Array
}

/** Identifies one stored record in a sync summary. */
export type SummaryEntry = { kind: Kind } & Origin

/** Selects the records that a sync covers, by their origin. */
export type Scope = (peer: number) => boolean

/** The scope of all records. */
export const everyOrigin: Scope = () => true

/** Identifies a place in the store. That of a digest, which most records are, is its peer ID. */
type Key = string | number

/** The newest records of every member. It does not verify signatures. */
export class RecordStore {
  readonly #newest = new Map<Key, StoredRecord>()
  /** Each peer's events, oldest first. */
  readonly #events = new Map<number, StoredRecord[]>()
  readonly #fingerprints = new Uint32Array(syncGroups)

  /**
   * Stores the record and returns true, unless it is a duplicate or older than what is retained.
   */
  offer(record: StoredRecord): boolean {
    if (record.body.kind === 'event') return this.#offerEvent(record)
    const key = keyOf(record.body.kind, record.origin)
    const existing = this.#newest.get(key)
    if (existing && compareOrigins(record.origin, existing.origin) <= 0) return false
    this.#newest.set(key, record)
    if (existing) this.#toggle(existing)
    this.#toggle(record)
    return true
  }

  #offerEvent(record: StoredRecord): boolean {
    const { peer } = record.origin
    const existing = this.#events.get(peer) ?? []
    const at = existing.findIndex(one => compareOrigins(one.origin, record.origin) >= 0)
    if (at >= 0 && compareOrigins(existing[at]!.origin, record.origin) === 0) return false
    if (at === 0 && existing.length >= eventsPerPeerMax) return false
    existing.splice(at < 0 ? existing.length : at, 0, record)
    this.#toggle(record)
    if (existing.length > eventsPerPeerMax) this.#toggle(existing.shift()!)
    this.#events.set(peer, existing)
    return true
  }

  *records(scope: Scope = everyOrigin): Iterable<StoredRecord> {
    for (const record of this.#newest.values()) if (scope(record.origin.peer)) yield record
    for (const [peer, events] of this.#events) if (scope(peer)) yield* events
  }

  /**
   * Returns one fingerprint for each group of origins. Two stores with the same records of a group have
   * the same fingerprint. A signature is as good as a hash of its record, so none is computed.
   */
  fingerprints(): Uint32Array {
    return this.#fingerprints.slice()
  }

  summary(scope: Scope = everyOrigin): SummaryEntry[] {
    return Array.from(this.records(scope), ({ body, origin }) => {
      const { peer, incarnation, sequence } = origin
      return { kind: body.kind, peer, incarnation, sequence }
    })
  }

  /**
   * Returns the records that a peer with this summary lacks, up to `bytesMax` in total. The rest
   * follows in later syncs, whose summaries will include the records sent now.
   */
  missing(
    summary: readonly SummaryEntry[],
    bytesMax = syncRecordBytesMax,
    scope: Scope = everyOrigin,
  ): Uint8Array[] {
    const theirs = new Map<Key, SummaryEntry>()
    for (const entry of summary) theirs.set(keyOf(entry.kind, entry), entry)
    const events = oldestEvents(summary)
    const found: Uint8Array[] = []
    let left = bytesMax
    for (const record of this.records(scope)) {
      const existing = theirs.get(keyOf(record.body.kind, record.origin))
      if (existing && compareOrigins(record.origin, existing) <= 0) continue
      if (record.body.kind === 'event' && isTooOld(record.origin, events)) continue
      left -= record.bytes.length
      if (left < 0) break
      found.push(record.bytes)
    }
    return found
  }

  /** Drops the records of peers that are no longer members. */
  keepOnly(isMember: (peer: number) => boolean): void {
    for (const record of this.records(peer => !isMember(peer))) this.#toggle(record)
    for (const [key, record] of this.#newest)
      if (!isMember(record.origin.peer)) this.#newest.delete(key)
    for (const peer of this.#events.keys()) if (!isMember(peer)) this.#events.delete(peer)
  }

  /** Adds a record to the fingerprint of its group, or takes it out again. */
  #toggle({ origin, bytes }: StoredRecord): void {
    const at = bytes.length - signatureBytes
    const word =
      bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24)
    this.#fingerprints[origin.peer % syncGroups]! ^= word
  }
}

/**
 * Returns the key under which a record is stored. Maps and digests have one key per peer, whereas
 * every event has its own.
 */
function keyOf(kind: Kind, origin: Origin): Key {
  const { peer, incarnation, sequence } = origin
  if (kind === 'digest') return peer
  return kind === 'event' ? `event ${peer} ${incarnation} ${sequence}` : `${kind} ${peer}`
}

/** Returns, for each origin peer, the number of events in the summary and the oldest of them. */
function oldestEvents(
  summary: readonly SummaryEntry[],
): Map<number, { count: number; oldest: Origin }> {
  const found = new Map<number, { count: number; oldest: Origin }>()
  for (const entry of summary) {
    if (entry.kind !== 'event') continue
    const existing = found.get(entry.peer)
    if (!existing) found.set(entry.peer, { count: 1, oldest: entry })
    else {
      existing.count++
      if (compareOrigins(entry, existing.oldest) < 0) existing.oldest = entry
    }
  }
  return found
}

/** Returns whether the receiver would discard the event, because its list is full of newer ones. */
function isTooOld(
  origin: Origin,
  events: ReadonlyMap<number, { count: number; oldest: Origin }>,
): boolean {
  const existing = events.get(origin.peer)
  return (
    existing !== undefined &&
    existing.count >= eventsPerPeerMax &&
    compareOrigins(origin, existing.oldest) < 0
  )
}
