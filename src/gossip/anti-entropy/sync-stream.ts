// Push-pull anti-entropy over a dedicated stream (docs/internals/formats/gossip.md, section 4). The
// two sides compare fingerprints. For the groups of records that differ, each sends a summary and
// receives the records that it lacks. `GossipNode` opens and accepts the streams.
import type { Stream } from '@libp2p/interface'
import { lpStream } from '@libp2p/utils'
import { mutant } from '../../common/mutants.ts'
import { syncBytesMax, syncGroups } from '../limits.ts'
import { everyOrigin, type Scope, type SummaryEntry } from '../records/record-store.ts'
import {
  decodeFingerprints,
  decodeRecords,
  decodeSummary,
  encodeFingerprints,
  encodeRecords,
  encodeSummary,
} from './sync-codec.ts'

/** The protocol of release 3.0, which lists all records in every sync. */
const withoutFingerprints = '/shoal/sync/1'

/** The libp2p protocol IDs of a sync, the preferred one first. */
export const syncProtocols = ['/shoal/sync/2', withoutFingerprints]

/** The local record store, as a sync uses it. */
export interface SyncSource {
  /** Returns the fingerprint of each group of records. */
  fingerprints(): Uint32Array
  /** Lists the stored records. */
  summary(scope: Scope): SummaryEntry[]
  /** Returns the signed records that a peer with this summary lacks. */
  missing(summary: readonly SummaryEntry[], scope: Scope): Uint8Array[]
  /** Accepts unverified records from the other side. */
  receiveAll(records: readonly Uint8Array[]): void
}

interface Messages {
  read(): Promise<Uint8Array>
  write(message: Uint8Array): Promise<void>
}

/** Exchanges summaries and records, and returns the number of records that both sides have sent. */
type Exchange = (messages: Messages, scope: Scope) => Promise<number>

/**
 * Runs the initiator's side, and returns whether either side has sent a record. Rejects if the stream
 * fails, `signal` aborts or a message is malformed.
 */
export function initiateSync(
  stream: Stream,
  source: SyncSource,
  signal: AbortSignal,
): Promise<boolean> {
  return runSync(stream, source, signal, async (messages, scope) => {
    await messages.write(encodeSummary(source.summary(scope)))
    const theirs = decodeSummary(await messages.read())
    const received = decodeRecords(await messages.read())
    source.receiveAll(received)
    const sent = source.missing(theirs, scope)
    await messages.write(encodeRecords(sent))
    return received.length + sent.length
  })
}

/** Runs the responder's side. Its result and its errors are those of `initiateSync`. */
export function respondToSync(
  stream: Stream,
  source: SyncSource,
  signal: AbortSignal,
): Promise<boolean> {
  return runSync(stream, source, signal, async (messages, scope) => {
    const theirs = decodeSummary(await messages.read())
    await messages.write(encodeSummary(source.summary(scope)))
    const sent = source.missing(theirs, scope)
    await messages.write(encodeRecords(sent))
    const received = decodeRecords(await messages.read())
    source.receiveAll(received)
    return received.length + sent.length
  })
}

async function runSync(
  stream: Stream,
  source: SyncSource,
  signal: AbortSignal,
  exchange: Exchange,
): Promise<boolean> {
  const framed = lpStream(stream, { maxDataLength: syncBytesMax, maxBufferSize: 2 * syncBytesMax })
  const messages: Messages = {
    read: async () => (await framed.read({ signal })).subarray(),
    write: message => framed.write(message, { signal }),
  }
  const isWhole = stream.protocol === withoutFingerprints
  const scope = isWhole ? everyOrigin : await differingGroups(messages, source)
  const records = scope ? await exchange(messages, scope) : 0
  await stream.close({ signal })
  return records > 0
}

/** Exchanges fingerprints, and returns the scope of the groups that differ, or null if none does. */
async function differingGroups(messages: Messages, source: SyncSource): Promise<Scope | null> {
  const ours = source.fingerprints()
  await messages.write(encodeFingerprints(ours))
  const theirs = decodeFingerprints(await messages.read())
  if (mutant('GossipSyncListsAll')) return everyOrigin
  if (ours.every((fingerprint, group) => fingerprint === theirs[group])) return null
  return peer => ours[peer % syncGroups] !== theirs[peer % syncGroups]
}
