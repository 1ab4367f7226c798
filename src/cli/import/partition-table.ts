// Reads the partition table at the start of an image. It is the only sign that a raw image is truncated,
// and it shows the sector size for which the disk was made.

import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { runOrThrow, withScratchDir } from './programs.ts'

const startBytes = 8192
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

/** Returns the table of the image that QEMU opens by `name`, or null if it has no boot sector. */
export function readPartitionTable(name: string, format: string): Promise<PartitionTable | null> {
  return withScratchDir(async dir => {
    const copy = join(dir, 'start')
    const range = [`bs=${startBytes}`, 'count=1', `if=${name}`, `of=${copy}`]
    await runOrThrow('qemu-img', 'dd', '--force-share', '-f', format, ...range)
    return parseTable(Buffer.concat([await readFile(copy)], startBytes))
  })
}

function parseTable(start: Buffer): PartitionTable | null {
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

/**
 * Returns why a disk may not work in a volume with blocks of `blockBytes`, or null. `table` is undefined
 * if it cannot be read.
 */
export function sectorWarning(
  table: PartitionTable | null | undefined,
  blockBytes: 512 | 4096,
): string | null {
  const effect = 'a machine will not find its partitions or boot from it'
  if (blockBytes === 512) {
    if (table?.sectorBytes !== 4096) return null
    return `the image is for sectors of 4096 bytes: ${effect}, unless you add --block-size 4096`
  }
  const advice = `${effect}, unless you omit --block-size`
  if (table === undefined) return `if the image was made for sectors of 512 bytes, ${advice}`
  if (table === null) return null
  if (table.sectorBytes === 4096) return 'only UEFI firmware boots from such a volume'
  return `the image is ${table.sectorBytes ? '' : 'probably '}for sectors of 512 bytes: ${advice}`
}
