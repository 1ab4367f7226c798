// Finds the format of an image and all files that QEMU reads for it, with `qemu-img info`. A layer is
// one image of a backing chain. `inspectImage` checks the layers that this module returns.

import { createReadStream } from 'node:fs'
import { open, stat } from 'node:fs/promises'
import { extname, resolve } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { imageFormats } from '../common/image-formats.ts'
import { readStreamBytes } from '../common/os/bounded-input.ts'
import { nodeName, run } from './programs.ts'

/** The size of a sector. The size of every disk is a multiple of it. */
export const sectorBytes = 512
const vhdFooterBytes = 512
/** The offset of the disk type in a VHD footer, and the type of a disk that needs a parent. */
const vhdType = { offset: 60, differencing: 4 }
/** The file names that announce a format with a header. The extent of a flat VMDK has none. */
const namedAsImage =
  /\.(qcow2?|qed|vdi|vhdx?|hds|ova|tar|zip|t?gz|xz|zst|bz2)$|(?<!-flat|-f\d+)\.vmdk$/i

/** A file that holds the next `size` bytes of a layer's disk. */
export interface DataFile {
  path: string
  size: number
}

/** One image of a backing chain. */
export interface Layer {
  /** An absolute path, or an address such as `nbd://HOST/NAME`. */
  path: string
  format: string
  /** The size of the disk in bytes. */
  size: number
  /** The options of QEMU's block node; null for an address, which QEMU takes only as a name. */
  options: object | null
  /** The files that hold the data, in the order of the disk. For most images that is `path` alone. */
  files: DataFile[]
  backing: { path: string; format: string | undefined } | null
  /** The names of the snapshots inside the image. */
  snapshots: string[]
}

interface ImageInfo {
  format: string
  encrypted?: boolean
  snapshots?: { name: string }[]
  'virtual-size': number
  'full-backing-filename'?: string
  'backing-filename'?: string
  'backing-filename-format'?: string
  'format-specific'?: {
    data: { 'data-file'?: string; extents?: { filename: string; 'virtual-size': number }[] }
  }
}

/** Returns whether QEMU reads `source` through a protocol, and not as a local file. */
export function isAddress(source: string): boolean {
  return /^(rbd|nbd|nbd\+tcp|nbd\+unix):/.test(source)
}

/** Returns `source` without the passwords, keys and signatures that an address can contain. */
export function redact(source: string): string {
  return source
    .replace(/(?<=:\/\/)[^/\s]*@/g, '')
    .replace(/(?<=https?:\/\/\S*)\?\S*/g, '')
    .replace(/(?<=rbd:\S*:key=)(\\.|[^:\s])*/g, '...')
}

/** Returns the file name by which QEMU opens a layer, together with its backing chain. */
export function nameOf({ options, path }: Layer): string {
  return options ? nodeName(options) : path
}

/**
 * Describes the image at an absolute path or an address. Without `format`, it is detected.
 * @throws ShoalError `bad_request` if QEMU cannot read the image, or would read it wrongly.
 */
export async function readLayer(path: string, format: string | undefined): Promise<Layer> {
  const driver = format ?? (await readInfo(path, path, undefined)).format
  const isLocal = path.startsWith('/')
  if (!imageFormats.some(one => one === driver)) {
    throw new ShoalError('bad_request', `${redact(path)} is a ${driver} image`, {
      next: 'convert it with "qemu-img convert -O raw", and import the result',
    })
  }
  if (!isLocal && driver !== 'raw') {
    throw new ShoalError('bad_request', `${redact(path)} holds a ${driver} image`, {
      why: 'only a local image can be checked for damage',
      next: 'copy it to a file, and import that',
    })
  }
  const options = isLocal ? await nodeOptions(path, driver) : null
  const info = await readInfo(path, options ? nodeName(options) : path, driver)
  if (info.encrypted) {
    throw new ShoalError('bad_request', `${path} is encrypted`, {
      next: 'serve it with "qemu-nbd --object secret,...", and import its nbd: address',
    })
  }
  if (driver === 'vpc') await refuseDifferencing(path)
  const files = dataFilesOf(path, info)
  if (driver === 'vmdk' && files[0]?.path !== path) await refuseSkippedExtents(path, files.length)
  // QEMU rounds the length of a raw file up to whole sectors, which would hide a missing end.
  const raw = isLocal && driver === 'raw' ? await stat(path) : null
  const size = raw?.isFile() ? raw.size : info['virtual-size']
  const snapshots = (info.snapshots ?? []).map(one => one.name)
  return { path, format: driver, size, options, files, backing: backingOf(path, info), snapshots }
}

/**
 * Detects the format of the source of an import, which is an absolute path or an address.
 * @throws ShoalError `bad_request` if the format is in doubt.
 */
export async function detectFormat(path: string): Promise<string> {
  const { format } = await readInfo(path, path, undefined)
  const isFile = path.startsWith('/') && (await stat(path)).isFile()
  if (format === 'luks') {
    throw new ShoalError('bad_request', `${redact(path)} is encrypted with LUKS`, {
      next: 'add --format raw to import it as it is, or import the device that "cryptsetup open" creates',
    })
  }
  if (!isFile && format !== 'raw') {
    throw new ShoalError('bad_request', `${redact(path)} begins like a ${format} image`, {
      why: 'a guest can write such a header to its own raw disk',
      next: `name the format: --format raw, or --format ${format}`,
    })
  }
  if (!isFile || format !== 'raw') return format
  // A fixed VHD has only a footer, and QEMU probes only the start of a file.
  if (await readVhdFooter(path, 'end')) return 'vpc'
  const isTooShort = (await stat(path)).size < sectorBytes
  if (!isTooShort && !namedAsImage.test(path)) return format
  throw new ShoalError('bad_request', `${path} is truncated, or is no disk image`, {
    why: isTooShort ? 'it is shorter than one sector' : `it is no ${extname(path)} file`,
    next: 'copy or download it again; if it is a raw disk, add --format raw',
  })
}

/** Reads `length` bytes of a file from the byte `position` on, with zeros beyond its end. */
export async function readAt(path: string, position: number, length: number): Promise<Buffer> {
  const file = await open(path)
  const buffer = Buffer.alloc(length)
  await file.read(buffer, { position }).finally(() => file.close())
  return buffer
}

async function nodeOptions(path: string, driver: string): Promise<object> {
  const isDevice = (await stat(path).catch(() => null))?.isBlockDevice()
  // The page cache of a device can be older than what a machine or another host has written to it.
  const file = isDevice
    ? { driver: 'host_device', filename: path, cache: { direct: true } }
    : { driver: 'file', filename: path }
  // By default, QEMU cuts the end off a VHD whose creator it does not know
  // (test/upstream-faults/qemu-vhd-size.sh).
  return { driver, file, ...(driver === 'vpc' && { force_size_calc: 'current_size' }) }
}

async function readInfo(path: string, name: string, format: string | undefined) {
  const flags = ['--output=json', '--force-share', ...(format ? ['-f', format] : [])]
  const { status, output, errors } = await run('qemu-img', 'info', ...flags, name)
  if (status === 0) return JSON.parse(output) as ImageInfo
  throw new ShoalError('bad_request', `cannot read the image ${redact(path)}`, {
    why: redact(errors.replaceAll(name, path)),
    next: 'check its name and --format; if it is truncated, copy or download it again',
  })
}

function dataFilesOf(path: string, info: ImageInfo): DataFile[] {
  const { 'data-file': dataFile, extents } = info['format-specific']?.data ?? {}
  if (extents) return extents.map(one => ({ path: one.filename, size: one['virtual-size'] }))
  // Unlike a backing file, QEMU looks for a data file in the working directory.
  return [{ path: dataFile === undefined ? path : resolve(dataFile), size: info['virtual-size'] }]
}

function backingOf(path: string, info: ImageInfo): Layer['backing'] {
  const named = info['backing-filename']
  if (named === undefined) return null
  const hasProtocol = /^[^/]*:/.test(named)
  const beside = hasProtocol ? named : resolve(path, '..', named)
  return { path: info['full-backing-filename'] ?? beside, format: info['backing-filename-format'] }
}

/** Returns the footer at the end of a VHD file, or its copy at the start, if there is one. */
async function readVhdFooter(path: string, place: 'start' | 'end'): Promise<Buffer | null> {
  const position = place === 'start' ? 0 : Math.max(0, (await stat(path)).size - vhdFooterBytes)
  const buffer = await readAt(path, position, vhdFooterBytes)
  return buffer.toString('latin1', 0, 8) === 'conectix' ? buffer : null
}

/**
 * Refuses a differencing VHD, because QEMU reads the blocks of its parent as zeros
 * (test/upstream-faults/qemu-vhd-differencing.sh).
 */
async function refuseDifferencing(path: string): Promise<void> {
  const footer = await readVhdFooter(path, 'start')
  if (footer?.readUInt32BE(vhdType.offset) !== vhdType.differencing) return
  throw new ShoalError('bad_request', `${path} holds only the differences from another VHD`, {
    why: 'QEMU cannot read the parent of a differencing disk',
    next: 'merge it with its parent in Hyper-V or XenServer, and import the result',
  })
}

/**
 * Refuses a VMDK descriptor with more extents than the `count` that QEMU reports. QEMU omits the
 * extents that it cannot parse (test/upstream-faults/qemu-vmdk-skips-extents.sh).
 */
async function refuseSkippedExtents(descriptor: string, count: number): Promise<void> {
  const lines =
    (await readStreamBytes(createReadStream(descriptor), descriptor, 'document'))
      .toString('latin1')
      .match(/^\s*(RW|RDONLY|NOACCESS)\b/gm) ?? []
  if (lines.length <= count) return
  throw new ShoalError(
    'bad_request',
    `QEMU reads ${count} of the ${lines.length} extents of ${descriptor}`,
    {
      why: 'the descriptor is truncated, or has extents that are read-only or of the type ZERO',
      next: 'copy it again, or clone the disk with the program that has created it',
    },
  )
}
