// Names the formats that people try to import and QEMU cannot read. `inspectImage` uses it so that such a file
// is neither reported as damaged nor taken for a raw image.

import { type FileHandle, open, stat } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'

/** What a file is, and how to get an image from it. */
interface ForeignFormat {
  title: string
  next: string
}

/** The format of the files that hold `magic` at their start. */
type Signature = ForeignFormat & { magic: string }

const unpack = (program: string): string => `unpack it with ${program}, and import the image inside`

const esxiSnapshot: ForeignFormat = {
  title: 'a snapshot of ESXi in the format seSparse',
  next: 'delete the snapshots of the machine, or clone the disk with "vmkfstools -i", and import the result',
}

const hyperVCheckpoint: ForeignFormat = {
  title: 'a checkpoint of Hyper-V (AVHDX), with only the differences from its parent',
  next: 'delete the checkpoints of the machine, or merge the disk with "Merge-VHD", and import the result',
}

const signatures: Signature[] = [
  {
    magic: 'VMA\0',
    title: 'a backup of Proxmox VE',
    next: 'restore it with "qmrestore --storage", or unpack it with "vma extract" and import each disk',
  },
  {
    magic: 'rbd image v2\n',
    title: 'a Ceph image from "rbd export --export-format 2"',
    next: 'export it without --export-format, which gives a raw image; for its snapshots, use "rbd export-diff" and "shoal snapshot receive"',
  },
  { magic: '\xbe\xba\xfe\xca\0\0\0\0', ...esxiSnapshot },
  { magic: '7z\xbc\xaf\x27\x1c', title: 'a 7-Zip archive', next: unpack('7z') },
  { magic: 'Rar!\x1a\x07', title: 'a RAR archive', next: unpack('unrar') },
  { magic: '\x89LZO\0', title: 'an lzop file', next: unpack('lzop') },
  { magic: '\x04\x22\x4d\x18', title: 'an LZ4 file', next: unpack('lz4') },
  { magic: 'LZIP\x01', title: 'an lzip file', next: unpack('lzip') },
]

/** Enough for the signatures, and for the extents in the descriptor of a VMDK. */
const startBytes = 8192
const seSparseExtent = /^\s*RW\s+\d+\s+SESPARSE\s/m

/** The places and GUIDs of [MS-VHDX], sections 2.2.3 and 2.6. The GUIDs are in their byte order on disk. */
const vhdx = {
  magic: 'vhdxfile',
  regionTableOffset: 192 * 1024,
  tableBytes: 64 * 1024,
  metadataRegion: Buffer.from('06a27c8b90479a4bb8fe575f050f886e', 'hex'),
  fileParameters: Buffer.from('3767a1ca36fa434db3b633f0aa44e76b', 'hex'),
  hasParentFlag: 2,
}

/** Returns the format of a regular file, if it is one of those here. */
export async function foreignFormatOf(path: string): Promise<ForeignFormat | undefined> {
  if (!(await stat(path).catch(() => null))?.isFile()) return undefined
  // QEMU reports why a file cannot be read.
  return identify(path).catch(() => undefined)
}

/** Returns the error that names the format of a regular file, or null if it is none of those here. */
export async function foreignFormatError(path: string): Promise<ShoalError | null> {
  const format = await foreignFormatOf(path)
  if (!format) return null
  return new ShoalError('bad_request', `${path} is ${format.title}, and cannot be imported`, {
    next: format.next,
  })
}

async function identify(path: string): Promise<ForeignFormat | undefined> {
  await using file = await open(path)
  const start = (await readAt(file, 0, startBytes)).toString('latin1')
  if (start.startsWith(vhdx.magic)) return (await hasParent(file)) ? hyperVCheckpoint : undefined
  if (seSparseExtent.test(start)) return esxiSnapshot
  return signatures.find(one => start.startsWith(one.magic))
}

/** Returns whether a VHDX is a differencing disk. In both tables, an entry's offset follows its GUID. */
async function hasParent(file: FileHandle): Promise<boolean> {
  const regions = await readAt(file, vhdx.regionTableOffset, vhdx.tableBytes)
  const region = regions.indexOf(vhdx.metadataRegion)
  if (region < 0) return false
  const metadataOffset = Number(regions.readBigUInt64LE(region + vhdx.metadataRegion.length))
  const items = await readAt(file, metadataOffset, vhdx.tableBytes)
  const item = items.indexOf(vhdx.fileParameters)
  if (item < 0) return false
  const itemOffset = items.readUInt32LE(item + vhdx.fileParameters.length)
  // The item has the block size, and then the flags.
  const flags = (await readAt(file, metadataOffset + itemOffset, 8)).readUInt32LE(4)
  return (flags & vhdx.hasParentFlag) !== 0
}

async function readAt(file: FileHandle, position: number, length: number): Promise<Buffer> {
  return (await file.read(Buffer.alloc(length), { position })).buffer
}
