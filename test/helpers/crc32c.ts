// Computes the checksum of Shoal's metadata, for tests that forge frames or superblocks.

/** Returns the CRC-32C of `bytes`. */
export function crc32c(bytes: Buffer): number {
  let crc = ~0
  for (const byte of bytes) {
    crc ^= byte
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0)
  }
  return ~crc >>> 0
}
