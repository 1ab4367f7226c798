// Runs `shoal volume import`. The daemon creates the volume as for a full stream, and deletes it unless
// the transfer completes. qemu-img writes the image's data to its temporary export.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { resolve } from 'node:path'
import { promisify } from 'node:util'
import type { ApiClient } from '../api/client.ts'
import type { Contract } from '../api/contract.ts'
import { ShoalError } from '../common/errors.ts'
import { Progress } from '../common/text/progress.ts'
import { writeToExport } from './transfer.ts'

/** The formats that can be imported. */
export const imageFormats = ['raw', 'qcow2', 'vmdk'] as const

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
 * @throws ShoalError `unsupported` without qemu-img; `bad_request`; `refused`.
 */
export async function inspectImage(
  file: string,
  format: string | undefined,
  isTrusted: boolean,
): Promise<Image> {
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
        next: 'import a raw, qcow2 or VMDK image; "qemu-img convert" creates one',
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
  return { path, format: info.format, size: info['virtual-size'] }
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
