// Reads the partition table at the start of an image. It is the only sign that a raw image is truncated,
// and it shows the sector size for which the disk was made.

import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { volumeSizeFor } from '../common/unfinished-imports.ts'
import { type PartitionTable, parseTable } from '../filesystems/partition-table.ts'
import { runOrThrow, withScratchDir } from './programs.ts'

const startBytes = 8192

/** Returns the table of the image that QEMU opens by `name`, or null if it has no boot sector. */
export function readPartitionTable(name: string, format: string): Promise<PartitionTable | null> {
  return withScratchDir(async dir => {
    const copy = join(dir, 'start')
    const range = [`bs=${startBytes}`, 'count=1', `if=${name}`, `of=${copy}`]
    await runOrThrow('qemu-img', 'dd', '--force-share', '-f', format, ...range)
    return parseTable(Buffer.concat([await readFile(copy)], startBytes))
  })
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

/** Returns what the operator should know about a new volume with blocks of `blockBytes` for an image. */
export function importWarnings(
  { table, size }: { table: PartitionTable | null; size: number },
  blockBytes: 512 | 4096,
): string[] {
  const padding = volumeSizeFor(size, blockBytes) - size
  const larger = `the volume is ${padding} bytes larger than the disk, and ends in zeros`
  return [sectorWarning(table, blockBytes) ?? [], padding > 0 ? larger : []].flat()
}
