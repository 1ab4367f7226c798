// The fuzz targets for the binary formats that the control process parses. scripts/fuzz runs them with
// Jazzer.js, and `corpus/NAME.txt` holds the inputs that it has found, one per line in base64.
import { deepStrictEqual, ok } from 'node:assert'
import { ShoalError } from '../../src/common/errors.ts'
import { FrameDecoder } from '../../src/data/frame.ts'
import { parseVolumeGroup } from '../../src/filesystems/lvm-metadata.ts'
import {
  decodeFingerprints,
  decodeRecords,
  decodeSummary,
} from '../../src/gossip/anti-entropy/sync-codec.ts'
import { RecordError } from '../../src/gossip/records/errors.ts'
import { decodeHeartbeat } from '../../src/gossip/records/heartbeat-codec.ts'
import { decodeRecord } from '../../src/gossip/records/record-codec.ts'

/** Returns the result of `parse`, or null if it throws the documented kind of error. */
function attempt<T>(expected: abstract new (...args: never[]) => Error, parse: () => T): T | null {
  try {
    return parse()
  } catch (error) {
    if (error instanceof expected) return null
    throw error
  }
}

/** The input is a gossip record, a sync message or a heartbeat. Any cluster ID and signature are accepted. */
function gossip(input: Buffer): void {
  const clusterId = input.toString('hex', 8, 24)
  attempt(RecordError, () => decodeRecord(clusterId, input, () => () => true))
  attempt(RecordError, () => decodeSummary(input))
  attempt(RecordError, () => decodeRecords(input))
  attempt(RecordError, () => decodeFingerprints(input))
  attempt(RecordError, () => decodeHeartbeat(input))
}

/** The input is what the data process writes to the control socket. Fragmentation must not matter. */
function controlFrames(input: Buffer): void {
  const messages = (pieceBytes: number) => {
    const decoder = new FrameDecoder()
    const found = []
    for (let at = 0; at < input.length; at += pieceBytes)
      found.push(...decoder.push(input.subarray(at, at + pieceBytes)))
    return found
  }
  deepStrictEqual(
    attempt(ShoalError, () => messages(3)),
    attempt(ShoalError, () => messages(input.length)),
  )
}

/** The input is the text of LVM's metadata. No extent may leave its physical volume. */
function lvmMetadata(input: Buffer): void {
  const place = { offset: 2 ** 20, size: 2 ** 30 }
  const group = parseVolumeGroup(input.toString('latin1'), new Map([['a', place]]))
  for (const { offset, size } of group?.volumes.flatMap(one => one.extents ?? []) ?? [])
    ok(offset >= place.offset && size > 0 && offset + size <= place.offset + place.size)
}

/** All targets by name. Each throws if a parser misbehaves. */
export const targets: Record<string, (input: Buffer) => void> = {
  gossip,
  'control-frames': controlFrames,
  'lvm-metadata': lvmMetadata,
}

/** The entry point for Jazzer.js, which runs the target that `SHOAL_FUZZ_TARGET` names. */
export function fuzz(input: Buffer): void {
  targets[process.env.SHOAL_FUZZ_TARGET!]!(input)
}
