// Parses the master boot record or the header of the GPT at the start of a disk.

/** Byte offsets in a master boot record, in each of its four entries, and in the header of a GPT. */
const mbr = { entries: [446, 462, 478, 494], signature: 510 }
const mbrEntry = { type: 4, firstSector: 8, sectorCount: 12 }
const gptHeader = { lastSector: 32 }
const protectiveType = 0xee

/** What a partition table says about its disk. */
export interface PartitionTable {
  /** The sector size in bytes. Only a GPT reveals it, by the place of its header. */
  sectorBytes: 512 | 4096 | null
  /** The least size that the disk must have, in bytes. */
  diskBytes: number
}

/** Returns the table in the first 8 KiB of a disk, or null if it has no boot sector. */
export function parseTable(start: Buffer): PartitionTable | null {
  for (const sectorBytes of [4096, 512] as const) {
    if (start.toString('latin1', sectorBytes, sectorBytes + 8) !== 'EFI PART') continue
    const lastSector = Number(start.readBigUInt64LE(sectorBytes + gptHeader.lastSector))
    return { sectorBytes, diskBytes: (lastSector + 1) * sectorBytes }
  }
  if (start.readUInt16LE(mbr.signature) !== 0xaa55) return null
  // The boot sector of a file system has the same signature, and code in place of the entries.
  const hasEntries = mbr.entries.every(at => start[at] === 0 || start[at] === 0x80)
  const ends = mbr.entries
    .filter(at => hasEntries && ![0, protectiveType].includes(start[at + mbrEntry.type]!))
    .map(
      at =>
        start.readUInt32LE(at + mbrEntry.firstSector) +
        start.readUInt32LE(at + mbrEntry.sectorCount),
    )
  return { sectorBytes: null, diskBytes: Math.max(0, ...ends) * 512 }
}
