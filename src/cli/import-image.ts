// Runs `shoal volume import`. The daemon creates the volume as for a full stream, and deletes it unless
// the transfer completes. qemu-img writes the data of a file to its temporary export, and the addon
// that of a pipe.

import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, open, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { isatty } from 'node:tty'
import { promisify } from 'node:util'
import type { ApiClient } from '../api/client.ts'
import type { Contract } from '../api/contract.ts'
import { ShoalError } from '../common/errors.ts'
import { Progress } from '../common/text/progress.ts'
import { parseSize } from '../common/units.ts'
import { containerOf, isInvalidStream, receiveImage, writeToExport } from './transfer.ts'

/** The formats that can be imported. */
export const imageFormats = ['raw', 'qcow2', 'vmdk', 'vhdx'] as const

/** The exit status of `qemu-img check` for an image that only wastes space. */
const leaksOnlyStatus = 3

/** An image file. `size` is its virtual size in bytes. */
export interface Image {
  path: string
  format: string
  size: number
}

interface ImageInfo {
  format: string
  'virtual-size': number
  'backing-filename'?: string
  'format-specific'?: { data: { 'data-file'?: string; extents?: { filename: string }[] } }
}

/**
 * Inspects an image. One that names other files could copy any file of this machine into the volume,
 * so it is refused unless `isTrusted`.
 * @throws ShoalError `unsupported` without qemu-img; `refused`; `bad_request`, also for an image that
 *   is packed or damaged.
 */
export async function inspectImage(
  file: string,
  format: string | undefined,
  isTrusted: boolean,
): Promise<Image> {
  if (/^[a-z]+:\/\//.test(file)) {
    throw new ShoalError('usage', 'an image cannot be imported from a URL', {
      next: 'download it first; or pipe a raw image into: shoal volume import NAME - --size SIZE',
    })
  }
  // An absolute path cannot be mistaken for an option or a protocol.
  const path = resolve(file)
  const args = ['info', '--output=json', ...(format ? ['-f', format] : []), path]
  const { stdout } = await promisify(execFile)('qemu-img', args).catch(thrown => {
    if (thrown.code === 'ENOENT')
      throw new ShoalError('unsupported', 'qemu-img is not installed', {
        next: 'install the package qemu-utils or qemu-img',
      })
    throw new ShoalError('bad_request', `cannot read the image ${file}`, {
      why: thrown.stderr.trim(),
      next: 'check the path and --format, and stop any machine that uses the image',
    })
  })
  const info: ImageInfo = JSON.parse(stdout)
  if (!imageFormats.some(one => one === info.format) || info['virtual-size'] === 0) {
    throw new ShoalError(
      'bad_request',
      `${file} is ${info['virtual-size'] === 0 ? 'empty' : `a ${info.format} image`}`,
      {
        next: 'import a raw, qcow2, VMDK or VHDX image; "qemu-img convert" creates one',
      },
    )
  }
  const { 'data-file': dataFile, extents = [] } = info['format-specific']?.data ?? {}
  const other =
    info['backing-filename'] ?? dataFile ?? extents.find(one => one.filename !== path)?.filename
  if (other !== undefined && !isTrusted) {
    throw new ShoalError('refused', `${file} refers to the file ${JSON.stringify(other)}`, {
      why: 'an image from elsewhere could use that to copy files of this machine into the volume',
      next: 'if you trust the image, add --follow-references',
    })
  }
  if (info.format !== 'raw') await refuseDamaged(path, info.format)
  else if (format === undefined) await refusePacked(path)
  return { path, format: info.format, size: info['virtual-size'] }
}

/** `qemu-img convert` reads the missing part of a truncated image as zeros, and succeeds. */
async function refuseDamaged(path: string, format: string): Promise<void> {
  const child = spawn('qemu-img', ['check', '-f', format, path], { stdio: 'ignore' })
  const [status] = await once(child, 'close')
  if (status === 0 || status === leaksOnlyStatus) return
  throw new ShoalError('bad_request', `${path} is truncated or damaged`, {
    why: '"qemu-img check" has found errors in it',
    next: 'copy or download it again; to import what is left, first run "qemu-img convert -O raw"',
  })
}

/** qemu-img takes a compressed file or an archive for a raw image. */
async function refusePacked(path: string): Promise<void> {
  const file = await open(path)
  const container = await containerOf(file.fd).finally(() => file.close())
  if (container === undefined) return
  throw new ShoalError('bad_request', `${path} is a ${container} file, not a disk image`, {
    next: 'unpack it and import the image inside; to import these bytes as they are, add --format raw',
  })
}

/**
 * Returns why an image may not work in a volume with blocks of 4096 bytes, or null. A partition table counts
 * in sectors, and only a GPT reveals their size, by the place of its header.
 */
export async function sectorWarning({ path, format }: Image): Promise<string | null> {
  const advice =
    'a machine will not find its partitions or boot from it, unless you omit --block-size'
  if (path === '-') return `if the image was made for sectors of 512 bytes, ${advice}`
  const dir = await mkdtemp(join(tmpdir(), 'shoal-import-'))
  try {
    const copy = ['dd', '-f', format, 'bs=8192', 'count=1', `if=${path}`, `of=${dir}/start`]
    await promisify(execFile)('qemu-img', copy)
    const start = await readFile(join(dir, 'start'), 'latin1')
    if (start.startsWith('EFI PART', 4096)) return 'only UEFI firmware boots from such a volume'
    if (start.startsWith('EFI PART', 512)) return `the image is for sectors of 512 bytes: ${advice}`
    const hasBootSector = start.startsWith('\x55\xaa', 510)
    return hasBootSector ? `the image is probably for sectors of 512 bytes: ${advice}` : null
  } finally {
    await rm(dir, { recursive: true })
  }
}

/**
 * Describes the image on standard input. A pipe that breaks looks like one that has ended, so the size
 * is required.
 * @throws ShoalError `usage`.
 */
export function pipedImage(format: string | undefined, size: string | undefined): Image {
  if (format !== undefined && format !== 'raw') {
    throw new ShoalError('usage', `a ${format} image cannot be read from a pipe`, {
      next: 'save it in a file, and import that',
    })
  }
  if (size === undefined || isatty(0)) {
    throw new ShoalError(
      'usage',
      'an import from - needs a pipe, and the exact --size of the image',
      {
        why: 'nothing else tells a complete image from one whose pipe has broken',
        next: 'get the size from "blockdev --getsize64 DEVICE", "stat -c %s FILE" or "xz --robot --list FILE"',
      },
    )
  }
  return { path: '-', format: 'raw', size: parseSize(size) }
}

/** Like `importImage`, for a `pipedImage`. `isRaw` accepts input that looks like another format. */
export async function importPipe(
  api: ApiClient,
  isRaw: boolean,
  target: Contract['transfer.receive']['body'],
  showsProgress: boolean,
): Promise<void> {
  const refuseContainer = (container: string | undefined) => {
    if (container === undefined || isRaw) return
    throw new ShoalError('bad_request', `the input is a ${container} file, not a raw image`, {
      next: 'unpack it in the pipe, or import an image from a file; to import these bytes as they are, add --format raw',
    })
  }
  await receiveImage(api, target, refuseContainer, showsProgress).catch(thrown => {
    if (!isInvalidStream(thrown)) throw thrown
    throw new ShoalError('bad_request', thrown.message, {
      next: 'check --size and the command that writes to the pipe, and import the image again',
    })
  })
}

/** Creates the volume and its snapshot `target.to` from an image. Zeros take no space. */
export function importImage(
  api: ApiClient,
  image: Image,
  target: Contract['transfer.receive']['body'],
  showsProgress: boolean,
): Promise<void> {
  return writeToExport(api, target, async ({ socket, name }) => {
    const bar = showsProgress ? new Progress(`import of ${name}`, 'bytes') : null
    const uri = `nbd+unix:///${name}?socket=${encodeURIComponent(socket)}`
    const args = [
      'convert',
      '-p',
      '-n',
      '--target-is-zero',
      '-W',
      '-f',
      image.format,
      '-O',
      'raw',
      image.path,
      uri,
    ]
    const child = spawn('qemu-img', args, { stdio: ['ignore', 'pipe', 'pipe'] })
    let errors = ''
    child.stderr.on('data', chunk => (errors += chunk))
    child.stdout.on('data', chunk => {
      const percent = Number([...String(chunk).matchAll(/\(([\d.]+)\/100%\)/g)].at(-1)?.[1] ?? 0)
      if (percent > 0 && percent < 100)
        bar?.update(Math.floor((image.size * percent) / 100), image.size)
    })
    const [code] = await once(child, 'close')
    if (code === 0) return bar?.update(image.size, image.size)
    throw new ShoalError(
      errors.includes('No space left') ? 'no_space' : 'io',
      `the import of ${image.path} failed`,
      {
        why: errors.trim() || 'qemu-img was killed',
        next: 'check the image with "qemu-img check" and the free space with "shoal df", and import it again',
      },
    )
  })
}
