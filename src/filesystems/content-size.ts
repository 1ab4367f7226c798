// Finds out from the first bytes of a volume how large its file system or partition table says that the
// volume is. `blkid` would need the bytes in a file, and reports such sizes only from util-linux 2.39 on.
// The offsets are those of libblkid's probes, in libblkid/src/superblocks of util-linux.
import { parseTable } from './partition-table.ts'

/** How many bytes `contentOf` needs. The superblock of Btrfs is the last. */
export const contentStartBytes = 68 << 10

/** What a volume holds, and the least size in bytes that the volume must have for it. */
export interface Content {
  title: string
  bytes: number
}

/** Returns the bytes that one format claims, or null unless `start` has its signature. */
type Probe = (start: Buffer) => number | null

const has = (start: Buffer, at: number, magic: string) =>
  start.toString('latin1', at, at + magic.length) === magic
const u64 = (start: Buffer, at: number) => Number(start.readBigUInt64LE(at))

const probes: Record<string, Probe> = {
  'an ext file system': start => {
    const superblock = start.subarray(1024)
    if (superblock.readUInt16LE(0x38) !== 0xef53) return null
    const is64Bit = (superblock.readUInt32LE(0x60) & 0x80) !== 0
    const high = is64Bit ? superblock.readUInt32LE(0x150) : 0
    return (high * 2 ** 32 + superblock.readUInt32LE(4)) * 2 ** (10 + superblock.readUInt32LE(0x18))
  },
  'an XFS file system': start =>
    has(start, 0, 'XFSB') ? Number(start.readBigUInt64BE(8)) * start.readUInt32BE(4) : null,
  // This is the size of the one device, in `dev_item`.
  'a Btrfs file system': start => (has(start, 0x10040, '_BHRfS_M') ? u64(start, 0x100d1) : null),
  // The copy of the boot sector follows the last counted sector.
  'an NTFS file system': start =>
    has(start, 3, 'NTFS    ') ? (u64(start, 0x28) + 1) * start.readUInt16LE(0x0b) : null,
  'a FAT file system': start => {
    if (!has(start, 0x36, 'FAT1') && !has(start, 0x52, 'FAT32')) return null
    return (start.readUInt16LE(0x13) || start.readUInt32LE(0x20)) * start.readUInt16LE(0x0b)
  },
  'a swap area': start => {
    const pageBytes = [4096, 16384, 65536].find(size => has(start, size - 10, 'SWAPSPACE2'))
    return pageBytes ? (start.readUInt32LE(1028) + 1) * pageBytes : null
  },
  'a physical volume of LVM': start => {
    const label = [0, 512, 1024, 1536].find(at => has(start, at, 'LABELONE'))
    // The header of the physical volume begins with a UUID of 32 characters.
    return label === undefined
      ? null
      : u64(start, label + (start.readUInt32LE(label + 20) % 512) + 32)
  },
}

/**
 * Returns the largest content that the start of a volume describes, or null if it is of no known format.
 * `blockBytes` is the volume's sector size.
 */
export function contentOf(first: Buffer, blockBytes: number): Content | null {
  const start = Buffer.concat([first], contentStartBytes)
  const found = Object.entries(probes).flatMap(([title, probe]) => {
    const bytes = probe(start)
    return bytes === null ? [] : [{ title, bytes }]
  })
  const table = parseTable(start)
  // The boot sector of a file system looks like a table without entries.
  if (table?.diskBytes) {
    const bytes = table.diskBytes * (table.sectorBytes === null ? blockBytes / 512 : 1)
    found.push({ title: 'a partition table', bytes })
  }
  return found.toSorted((one, other) => other.bytes - one.bytes)[0] ?? null
}
