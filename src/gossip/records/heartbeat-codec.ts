// Encodes and decodes a heartbeat, which shows a peer's neighbours that their links deliver, and which
// members are running (docs/internals/formats/gossip.md, section 5). It is not signed, because it is
// never forwarded, and the connection authenticates its sender.
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { heartbeatBytesMax } from '../limits.ts'
import { ByteReader, ByteWriter } from './bytes.ts'
import { RecordError } from './errors.ts'

const format = 1
const nonceBytes = 8
const runLengthMax = 0xffff

/** The age of a member of which the sender has had no sign of life for this many seconds, or ever. */
export const ageUnknown = 255

/** For each member of a run of consecutive peer IDs, the seconds since its last sign of life. */
export interface AgeRun {
  first: number
  ages: Uint8Array
}

/** A decoded heartbeat. */
export interface Heartbeat {
  /** The neighbours whose links are silent, and which must reply with a heartbeat. */
  probed: readonly number[]
  runs: readonly AgeRun[]
}

/** Groups the ages of `peers`, which are in ascending order, into runs. */
export function ageRunsOf(peers: readonly number[], ageOf: (peer: number) => number): AgeRun[] {
  const runs: AgeRun[] = []
  const ages = new Uint8Array(peers.map(ageOf))
  let start = 0
  for (let end = 1; end <= peers.length; end++) {
    if (peers[end] === peers[end - 1]! + 1 && end - start < runLengthMax) continue
    runs.push({ first: peers[start]!, ages: ages.subarray(start, end) })
    start = end
  }
  return runs
}

/** Encodes a heartbeat. `nonce` is 16 hex digits, without which gossipsub would drop a repeated one. */
export function encodeHeartbeat({ probed, runs }: Heartbeat, nonce: string): Uint8Array {
  const body = new ByteWriter().u16(probed.length)
  for (const peer of probed) body.u64(peer)
  body.u16(runs.length)
  for (const { first, ages } of runs) body.u64(first).u16(ages.length).bytes(ages)
  return Buffer.concat([
    Buffer.of(format),
    Buffer.from(nonce, 'hex'),
    deflateRawSync(body.finish()),
  ])
}

/**
 * Decodes a heartbeat.
 * @throws RecordError if it is malformed, too long or of a later format.
 */
export function decodeHeartbeat(message: Uint8Array): Heartbeat {
  const header = new ByteReader(message)
  if (header.u8() !== format) throw new RecordError('later_format', 'unknown heartbeat format')
  header.bytes(nonceBytes)
  const from = new ByteReader(inflate(header.bytes(header.left)))
  const probed = Array.from({ length: from.u16() }, () => from.u64())
  const runs = Array.from({ length: from.u16() }, () => ({
    first: from.u64(),
    ages: from.bytes(from.u16()),
  }))
  return { probed, runs }
}

function inflate(bytes: Uint8Array): Uint8Array {
  try {
    return inflateRawSync(bytes, { maxOutputLength: heartbeatBytesMax, chunkSize: 2_048 })
  } catch {
    throw new RecordError('bad_value', 'the body of a heartbeat is malformed or too long')
  }
}
