// Encodes and decodes the messages of an anti-entropy sync: the fingerprints and the summary of the
// records that a peer has, and the records that the other side lacks
// (docs/internals/formats/gossip.md, section 4).

import { recordBytesMax, summaryEntriesMax, syncBytesMax, syncGroups } from '../limits.ts'
import { kindNumber, kindOf } from '../records/body-codec.ts'
import { ByteReader, ByteWriter } from '../records/bytes.ts'
import { RecordError } from '../records/errors.ts'
import type { SummaryEntry } from '../records/record-store.ts'

const summaryTag = 1
const recordsTag = 2
const fingerprintsTag = 3
const entryBytes = 25

/** Encodes the fingerprints of all groups of records. */
export function encodeFingerprints(fingerprints: Uint32Array): Uint8Array {
  const out = new ByteWriter().u8(fingerprintsTag)
  for (const fingerprint of fingerprints) out.u32(fingerprint)
  return out.finish()
}

/**
 * Decodes the fingerprints of all groups of records.
 * @throws RecordError if the message is malformed.
 */
export function decodeFingerprints(message: Uint8Array): Uint32Array {
  const from = open(message, fingerprintsTag)
  if (from.left !== 4 * syncGroups)
    throw new RecordError('bad_value', `fingerprints of ${from.left} bytes`)
  return new Uint32Array(syncGroups).map(() => from.u32())
}

/**
 * Encodes a summary, which lists the gossip records that a peer has. Entries beyond
 * `summaryEntriesMax` are omitted.
 */
export function encodeSummary(entries: readonly SummaryEntry[]): Uint8Array {
  const listed = entries.slice(0, summaryEntriesMax)
  const out = new ByteWriter().u8(summaryTag).u32(listed.length)
  for (const { kind, peer, incarnation, sequence } of listed)
    out.u8(kindNumber(kind)).u64(peer).u64(incarnation).u64(sequence)
  return out.finish()
}

/**
 * Decodes a summary.
 * @throws RecordError if the message is malformed or too long.
 */
export function decodeSummary(message: Uint8Array): SummaryEntry[] {
  const from = open(message, summaryTag)
  const count = from.u32()
  if (count > summaryEntriesMax || from.left !== count * entryBytes)
    throw new RecordError('bad_value', `a summary of ${count} entries in ${from.left} bytes`)
  const entries: SummaryEntry[] = []
  for (let index = 0; index < count; index++) {
    const kind = from.u8()
    const [peer, incarnation, sequence] = [from.u64(), from.u64(), from.u64()]
    // Skip kinds that a later version added; this peer has no such records to send.
    if (kind >= 1 && kind <= 3) entries.push({ kind: kindOf(kind), peer, incarnation, sequence })
  }
  return entries
}

/** Encodes a list of signed records. */
export function encodeRecords(records: readonly Uint8Array[]): Uint8Array {
  const out = new ByteWriter().u8(recordsTag).u32(records.length)
  for (const record of records) out.u16(record.length).bytes(record)
  return out.finish()
}

/**
 * Splits a message into records, which are views of `message` and are not yet verified.
 * @throws RecordError if the message is malformed or too long.
 */
export function decodeRecords(message: Uint8Array): Uint8Array[] {
  const from = open(message, recordsTag)
  const count = from.u32()
  const records: Uint8Array[] = []
  while (records.length < count) {
    const size = from.u16()
    if (size > recordBytesMax)
      throw new RecordError('too_long', `a record of ${size} bytes is too long`)
    records.push(from.bytes(size))
  }
  if (from.left !== 0) throw new RecordError('bad_value', `${from.left} trailing bytes`)
  return records
}

function open(message: Uint8Array, tag: number): ByteReader {
  if (message.length > syncBytesMax)
    throw new RecordError('too_long', `a message of ${message.length} bytes is too long`)
  const from = new ByteReader(message)
  if (from.u8() !== tag) throw new RecordError('not_a_record', 'unexpected message type')
  return from
}
