// Turns the secret of a host into a key for DH-HMAC-CHAP, in the representation that the NVMe Base
// Specification defines and that `nvme connect` and the kernel's target read.
import { createHash } from 'node:crypto'
import { crc32 } from 'node:zlib'

const keyPattern = /^DHHC-1:0[01]:([A-Za-z0-9+/]{48}):$/

/** Returns `secret` itself if it is a valid key of 32 bytes, and otherwise a key that is derived from it. */
export function nvmeKeyOf(secret: string): string {
  const given = Buffer.from(keyPattern.exec(secret)?.[1] ?? '', 'base64')
  if (given.length > 0 && withChecksum(given.subarray(0, -4)).equals(given)) return secret
  const key = createHash('sha256').update(`shoal-nvme-key-1 ${secret}`).digest()
  return `DHHC-1:00:${withChecksum(key).toString('base64')}:`
}

function withChecksum(key: Buffer): Buffer {
  const checksum = Buffer.alloc(4)
  checksum.writeUInt32LE(crc32(key))
  return Buffer.concat([key, checksum])
}
