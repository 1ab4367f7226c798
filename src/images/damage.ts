// Finds out whether a layer of an image is truncated or damaged (docs/internals/imports.md). QEMU reads
// zeros beyond the end of a file, so neither a copy nor a comparison would notice that, and `qemu-img
// check` misses many cases (test/upstream-faults/qemu-img-check-truncated.sh).

import { stat } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { ShoalError } from '../common/errors.ts'
import type { DataFile, Layer } from './layers.ts'
import { createOverlay, nodeName, run, runOrThrow, start, withScratchDir } from './programs.ts'

/** The exit statuses of `qemu-img check` for: no fault, only wasted space, a format without a check. */
const passedStatuses = [0, 3, 63]
/** The formats in which a table of zeros is valid. They have no footer, so bytes can be appended. */
const formatsWithTables = ['qcow2', 'qcow', 'qed', 'parallels']
const sectorBytes = 512
/**
 * The number of 0xff bytes that `withGuard` appends to an image, which is twice the largest cluster
 * size of qcow2.
 */
const guardBytes = 4 * 2 ** 20

/** A range of the disk in the output of `qemu-img map`. Compressed data has no `offset` in its file. */
interface MapEntry {
  start: number
  length: number
  data: boolean
  offset?: number
}

/**
 * Checks the files of one local layer, without its backing chain.
 * @throws ShoalError `bad_request` if one of them is truncated or damaged.
 */
export async function refuseDamaged(layer: Layer): Promise<void> {
  if (layer.format === 'raw') return
  // A VHDX has no map. QEMU compares its tables with the length of the file, but rounds that length up.
  if (layer.format === 'vhdx' && (await lengthOf(layer.path)) % sectorBytes !== 0)
    throw damagedError(layer.path, 'it ends in the middle of a sector')
  const alone = { ...layer.options, backing: null }
  const check = await run('qemu-img', 'check', '--force-share', nodeName(alone))
  if (!passedStatuses.includes(check.status!))
    throw damagedError(layer.path, `"qemu-img check" reports: ${check.errors.split('\n')[0]}`)
  if (!formatsWithTables.includes(layer.format)) {
    await checkMap(layer, alone)
    return
  }
  await withScratchDir(async dir => {
    const guarded = { ...alone, file: await withGuard(layer.path, dir) }
    const { hasCompressedData } = await checkMap(layer, guarded)
    if (!hasCompressedData) return
    const both = [nodeName(alone), nodeName(guarded)]
    if ((await run('qemu-img', 'compare', '--force-share', ...both)).status !== 0)
      throw damagedError(layer.path, 'its tables or its compressed data are incomplete')
  })
}

/**
 * Returns a block node that reads like the file, followed by bytes of 0xff. No table is valid with
 * those, so an image that depends on bytes beyond its end fails on this node, or reads differently.
 */
async function withGuard(path: string, dir: string): Promise<object> {
  const overlay = join(dir, 'guarded.qcow2')
  const end = await lengthOf(path)
  await createOverlay(overlay, { name: path, format: 'raw' }, end + guardBytes)
  const node = { driver: 'qcow2', file: { driver: 'file', filename: overlay } }
  const writable = nodeName({ ...node, backing: { driver: 'raw', 'force-share': true } })
  await runOrThrow('qemu-io', '-c', `write -q -P 0xff ${end} ${guardBytes}`, writable)
  return node
}

/** Checks that all data which the tables of `node` refer to lies within the files of `layer`. */
async function checkMap(layer: Layer, node: object): Promise<{ hasCompressedData: boolean }> {
  const lengths = new Map<string, number>()
  for (const { path } of layer.files) lengths.set(path, await lengthOf(path))
  const map = start(['qemu-img', 'map', '--output=json', '--force-share', nodeName(node)])
  let hasCompressedData = false
  let short: string | undefined
  // The map of a fragmented image has millions of entries, one on each line.
  for await (const line of createInterface({ input: map.output })) {
    const text = /\{.*\}/.exec(line)?.[0]
    const entry: MapEntry | undefined = text && JSON.parse(text)
    if (!entry?.data) continue
    const path = fileAt(layer.files, entry.start)
    if (entry.offset === undefined) hasCompressedData = true
    else if (entry.offset + entry.length > lengths.get(path)!) short ??= path
  }
  if (short) throw damagedError(short, `the image has data beyond its ${lengths.get(short)} bytes`)
  const { status, errors } = await map.exit
  if (status !== 0) throw damagedError(layer.path, errors.replaceAll(nodeName(node), layer.path))
  return { hasCompressedData }
}

/** Returns the path of the file that holds the byte `offset` of the disk. */
function fileAt(files: DataFile[], offset: number): string {
  let end = 0
  for (const { path, size } of files) {
    end += size
    if (offset < end) return path
  }
  return files.at(-1)!.path
}

/** Returns the length of a file or a block device in bytes. */
async function lengthOf(path: string): Promise<number> {
  const found = await stat(path)
  if (found.isFile()) return found.size
  const info = await runOrThrow('qemu-img', 'info', '--output=json', '-U', '-f', 'raw', path)
  return JSON.parse(info)['virtual-size']
}

function damagedError(path: string, why: string): ShoalError {
  return new ShoalError('bad_request', `${path} is truncated or damaged`, {
    why,
    next: 'copy or download it again; to import what is left, first run "qemu-img convert -O raw"',
  })
}
