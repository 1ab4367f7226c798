// The content of a small disk, for the tests of imports.
import { noise } from './cluster/site.ts'

const MiB = 2 ** 20

/** Returns a disk of 4 MiB with one partition. It has random data, a hole, and some text. */
export function sampleDisk(seed: number): Buffer<ArrayBuffer> {
  const disk = Buffer.alloc(4 * MiB)
  noise(seed, MiB).copy(disk, 8192)
  disk.write(noise(seed + 1, MiB / 4).toString('hex'), 3.5 * MiB, 'latin1')
  const entry = 446
  disk[entry + 4] = 0x83
  disk.writeUInt32LE(16, entry + 8)
  disk.writeUInt32LE(disk.length / 512 - 16, entry + 12)
  disk.writeUInt16LE(0xaa55, 510)
  return disk
}
