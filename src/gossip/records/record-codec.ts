// Encodes, signs and verifies the envelope of a gossip record (docs/internals/formats/gossip.md,
// section 2). Other peers forward a record unchanged, so each one carries the signature of its
// origin.

import { recordBytesMax } from '../limits.ts'
import { type Signer, signatureBytes, type Verifier } from '../membership/keys.ts'
import { kindNumber, kindOf, readBody, writeBody } from './body-codec.ts'
import { ByteReader, ByteWriter } from './bytes.ts'
import { RecordError } from './errors.ts'
import type { Body, GossipRecord, Origin } from './types.ts'

const magic = Buffer.from('SHGR')
const format = 1
const clusterIdBytes = 16
const domain = Buffer.from('shoal gossip 1\0')

/** Returns the signature verifier of a member, or undefined for a non-member. */
export type VerifierOfPeer = (peer: number) => Verifier | undefined

/**
 * Returns the signed record. `clusterId` is 32 hex digits.
 * @throws RangeError if the record is too large or a number is out of range.
 */
export function encodeRecord(
  clusterId: string,
  origin: Origin,
  body: Body,
  sign: Signer,
): Uint8Array {
  const inner = new ByteWriter()
  writeBody(inner, body)
  const bytes = inner.finish()
  const signed = new ByteWriter()
    .bytes(magic)
    .u8(format)
    .u8(kindNumber(body.kind))
    .u16(bytes.length)
    .bytes(Buffer.from(clusterId, 'hex'))
    .u64(origin.peer)
    .u64(origin.incarnation)
    .u64(origin.sequence)
    .bytes(bytes)
    .finish()
  const record = Buffer.concat([signed, sign(Buffer.concat([domain, signed]))])
  if (record.length > recordBytesMax)
    throw new RangeError(`a record of ${record.length} bytes is too long`)
  return record
}

/**
 * Verifies and decodes a record. The result was signed by a member of this cluster.
 * @throws RecordError if the record is malformed, unsupported or not authentic.
 */
export function decodeRecord(
  clusterId: string,
  record: Uint8Array,
  verifierOf: VerifierOfPeer,
): GossipRecord {
  if (record.length > recordBytesMax)
    throw new RecordError('too_long', `a record of ${record.length} bytes is too long`)
  const from = new ByteReader(record)
  if (!magic.equals(from.bytes(magic.length)))
    throw new RecordError('not_a_record', 'bad magic number')
  if (from.u8() !== format) throw new RecordError('later_format', 'unknown record format')
  const kindByte = from.u8()
  const size = from.u16()
  const cluster = Buffer.from(from.bytes(clusterIdBytes)).toString('hex')
  if (cluster !== clusterId)
    throw new RecordError('wrong_cluster', `the record belongs to cluster ${cluster}`)
  const origin = { peer: from.u64(), incarnation: from.u64(), sequence: from.u64() }
  const body = from.bytes(size)
  if (from.left !== signatureBytes)
    throw new RecordError('truncated', `${from.left} bytes where the signature should be`)
  const verify = verifierOf(origin.peer)
  if (!verify) throw new RecordError('not_a_member', `peer ${origin.peer} is not a member`)
  const signed = record.subarray(0, record.length - signatureBytes)
  // Verify first, so that only bodies signed by a member are ever parsed.
  if (!verify(Buffer.concat([domain, signed]), from.bytes(signatureBytes)))
    throw new RecordError('bad_signature', `the signature is not that of peer ${origin.peer}`)
  return { origin, body: readBody(kindOf(kindByte), new ByteReader(body)) }
}
