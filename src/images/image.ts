// Decides whether an image can be imported, before any volume exists. It checks every file that QEMU will
// read, and the resulting `Image` watches those files until the import has ended.

import { open, realpath, stat } from 'node:fs/promises'
import { resolve } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { contentOf, contentStartBytes } from '../filesystems/content-size.ts'
import type { PartitionTable } from '../filesystems/partition-table.ts'
import { native, unwrap } from '../native.ts'
import { refuseDamaged } from './damage.ts'
import { foreignFormatError, foreignFormatOf } from './foreign-formats.ts'
import {
  detectFormat,
  isAddress,
  type Layer,
  nameOf,
  readAt,
  readLayer,
  redact,
  sectorBytes,
} from './layers.ts'
import { readPartitionTable } from './partition-table.ts'
import { nodeName, run } from './programs.ts'
import { SourceGuard } from './source-guard.ts'

/** The exit statuses of blkid(8) for one signature, and for several. */
const blkidFoundStatuses = [0, 8]

/** What the operator has said about an image. */
export interface ImageOptions {
  /** The format of the image, such as `qcow2`. By default, it is detected. */
  format?: string | undefined
  /** Whether the image may name other files. It could copy any file of this machine into the volume. */
  followsReferences?: boolean
  /** Accepts a source that is in use, or a raw one that seems to be truncated or packed. */
  isForced?: boolean
  /** Whether no other program can reach the files, so that they need no guard. */
  isPrivate?: boolean
  /** The paths of the files that the image may name even without `followsReferences`. */
  extents?: readonly string[]
  /** Takes a file for a raw image unless it is known to have another format. */
  acceptsUnknown?: boolean
}

/** An image that has passed the checks. Release its `guard` after the import. */
export interface Image {
  /** Names the image in messages. */
  title: string
  /** The file name by which QEMU opens the image. */
  name: string
  format: string
  /** The file or device, if the image is raw and on this machine. */
  rawPath: string | null
  /** The size of the disk in bytes. */
  size: number
  table: PartitionTable | null
  /** Describes each part of the source that the import leaves out. */
  omissions: string[]
  guard: SourceGuard
}

/**
 * Inspects the image in a file, on a block device or at an address.
 * @throws ShoalError `unsupported` without QEMU's tools; `bad_request` for an image that is unreadable,
 *   packed or damaged; `refused` or `busy` for one that `options` could allow.
 */
export async function inspectImage(source: string, options: ImageOptions = {}): Promise<Image> {
  const guard = new SourceGuard()
  try {
    const layers = await readChain(locate(source), options)
    const local = layers.filter(layer => layer.options !== null)
    const top = layers[0]!
    const title = redact(top.path)
    if (top.size === 0) throw new ShoalError('bad_request', `${title} is empty`)
    if (!options.isForced && options.format === undefined) refusePartialSector(top)
    if (!options.isForced && !options.isPrivate)
      await guard.add([...new Set(local.flatMap(pathsOf))])
    for (const layer of local) await refuseDamaged(layer)
    const isShared = options.isForced && top.options
    const name = isShared ? nodeName({ ...top.options, 'force-share': true }) : nameOf(top)
    const table = await readPartitionTable(name, top.format)
    if (!options.isForced) refuseShort(layers, table)
    if (!options.isForced && !table?.diskBytes) await refuseCutContent(top)
    if (options.format === undefined) await refuseUnknown(top, options)
    const omissions = top.snapshots.map(snapshot => `the snapshot ${snapshot} inside the image`)
    const rawPath = top.format === 'raw' && !isAddress(top.path) ? top.path : null
    return { title, name, format: top.format, rawPath, size: top.size, table, omissions, guard }
  } catch (thrown) {
    await guard.release()
    const isUnreadable = thrown instanceof ShoalError && thrown.code === 'bad_request'
    throw (isUnreadable && (await foreignFormatError(resolve(source)))) || thrown
  }
}

/** Returns an address as it is, and a path in its absolute form, which QEMU cannot take for a protocol. */
function locate(source: string): string {
  if (isAddress(source)) return source
  if (!/^[a-z][a-z0-9+]*:\/\//.test(source)) return resolve(source)
  throw new ShoalError('usage', `an image cannot be imported from ${redact(source)}`, {
    next: 'name a file, a block device, an http or https URL, or an nbd: or rbd: address',
  })
}

function pathsOf(layer: Layer): string[] {
  return [layer.path, ...layer.files.map(file => file.path)]
}

/** Returns the image and its backing files, from the top down. */
async function readChain(path: string, options: ImageOptions): Promise<Layer[]> {
  if (options.format === undefined) refuseExtent(path)
  if (options.format === undefined) await refusePacked(path)
  if (options.format === 'raw' && !options.isForced) await refuseFalseRaw(path)
  const top = await readLayer(path, options.format ?? (await detectFormat(path)))
  const own = [path, ...(options.extents ?? [])]
  const other = top.backing?.path ?? top.files.find(file => !own.includes(file.path))?.path
  if (other !== undefined && !options.followsReferences) {
    throw new ShoalError('refused', `${path} refers to the file ${JSON.stringify(other)}`, {
      why: 'an image from elsewhere could use that to copy files of this machine into the volume',
      next: 'if you trust the image, add --follow-references',
    })
  }
  const layers = [top]
  const seen = new Set<string>()
  for (let { backing } = top; backing; backing = layers.at(-1)!.backing) {
    const identity = await realpath(backing.path).catch(() => backing!.path)
    if (seen.has(identity))
      throw new ShoalError('bad_request', `${redact(backing.path)} is its own backing file`)
    seen.add(identity)
    layers.push(await readLayer(backing.path, backing.format))
  }
  return layers
}

/** Names the format of a regular file that looks like an archive, or like an image that is not raw. */
export async function containerOfFile(path: string): Promise<string | undefined> {
  if (!(await stat(path).catch(() => null))?.isFile()) return undefined
  // pzstd begins with a skippable frame (RFC 8878, section 3.1.2).
  if (/^5.2a4d18/.test((await readAt(path, 0, 4)).toString('hex'))) return 'zstd'
  await using file = await open(path)
  const transfer = new (native().Transfer)()
  return unwrap(await transfer.openImage(file.fd).finally(() => transfer.close())).container
}

/** Returns whether a container is a compressed file, an archive or a stream, and no format of images. */
export function isPacking(container: string | undefined): container is string {
  return container !== undefined && !['qcow2', 'VMDK', 'VHDX'].includes(container)
}

/**
 * Refuses a file that is said to be raw, but begins like a packed file or a backup. It is not unpacked
 * instead, because a guest can write such a beginning to its disk.
 */
async function refuseFalseRaw(path: string): Promise<void> {
  const container = await containerOfFile(path)
  const packed = isPacking(container) ? `a ${container} file` : undefined
  const title = (await foreignFormatOf(path))?.title ?? packed
  if (title === undefined) return
  throw new ShoalError('refused', `${path} does not look like a raw image, but like ${title}`, {
    next: 'if it is packed, omit --format or give it its usual ending, such as .gz; if the disk itself begins like that, add --force',
  })
}

/** Refuses a compressed file, an archive or a stream, which qemu-img would take for a raw image. */
async function refusePacked(path: string): Promise<void> {
  const container = await containerOfFile(path)
  if (!isPacking(container)) return
  const foreign = await foreignFormatError(path)
  if (foreign) throw foreign
  const isStream = ['Shoal stream', 'rbd diff'].includes(container)
  const remedy = isStream
    ? 'pass it to "shoal snapshot receive"'
    : 'unpack it and import the image inside'
  throw new ShoalError('bad_request', `${path} is a ${container} file, not a disk image`, {
    next: `${remedy}; if it is a raw disk, add --format raw --force`,
  })
}

/**
 * Refuses a file that ends within a sector, as no disk does. QEMU takes every file that it does not know
 * for a raw image, such as the web page that a server sends instead of a download.
 */
function refusePartialSector({ path, format, size }: Layer): void {
  if (format !== 'raw' || size % sectorBytes === 0) return
  throw new ShoalError('bad_request', `${redact(path)} is truncated, or is no disk image`, {
    why: `it has no known format, and its ${size} bytes are no whole number of sectors`,
    next: 'copy or download it again, or unpack it; if it is a raw disk, add --format raw',
  })
}

/**
 * Refuses a raw file in which libblkid finds no partition table, file system or other content of a disk.
 * The backup files of many programs have whole sectors too. A device or an export is a disk in any case.
 */
async function refuseUnknown({ path, format }: Layer, options: ImageOptions): Promise<void> {
  if (format !== 'raw' || isAddress(path) || !(await stat(path)).isFile()) return
  if (options.acceptsUnknown && !(await foreignFormatError(path))) return
  const { status, errors } = await run('blkid', '--probe', path)
  if (blkidFoundStatuses.includes(status!)) return
  throw new ShoalError('bad_request', `${path} does not look like a disk image`, {
    why: errors || 'it has no known format, and holds neither a partition table nor a file system',
    next: 'if it is a backup, export its disks with the program that wrote it; if it is a raw disk, add --format raw',
  })
}

/**
 * Refuses a raw file that is shorter than its overlay or its partition table. A raw file does not
 * record its length, so nothing else shows a missing end.
 */
function refuseShort(layers: Layer[], table: PartitionTable | null): void {
  const top = layers[0]!
  const base = layers.at(-1)!
  const above = layers.at(-2)
  if (above && base.format === 'raw' && base.size < above.size)
    throw shortError(
      base,
      `${above.path} is a disk of ${above.size} bytes`,
      'the disk was enlarged',
    )
  if (table && top.size < table.diskBytes) {
    const expectation = `its partition table needs ${table.diskBytes} bytes`
    throw shortError(top, expectation, 'the disk was shrunk')
  }
}

/** Refuses a raw file that is shorter than the file system or the physical volume at its start. */
async function refuseCutContent(top: Layer): Promise<void> {
  if (top.format !== 'raw' || isAddress(top.path) || !(await stat(top.path)).isFile()) return
  const content = contentOf(await readAt(top.path, 0, contentStartBytes), sectorBytes)
  if (content && top.size < content.bytes)
    throw shortError(top, `${content.title} in it needs ${content.bytes} bytes`, 'it was cut')
}

/** Refuses one of the numbered files of a split VMDK, which QEMU may read as a whole disk. */
function refuseExtent(path: string): void {
  const descriptor = path.replace(/-[sf]\d{3,}\.vmdk$/i, '.vmdk')
  if (descriptor === path || isAddress(path)) return
  throw new ShoalError('bad_request', `${path} is only one part of a split VMDK`, {
    next: `import ${descriptor} with --follow-references; if this file is a whole disk, add --format`,
  })
}

function shortError({ path, size }: Layer, expectation: string, excuse: string): ShoalError {
  return new ShoalError('refused', `${redact(path)} seems to be truncated`, {
    why: `it has ${size} bytes, but ${expectation}`,
    next: `copy or download it again; if ${excuse} on purpose, add --force`,
  })
}
