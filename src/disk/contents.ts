// Searches a device or a file for data, before Shoal overwrites it. The data process reads only both ends,
// and some formats keep those empty. This asks blkid(8), reads all data of a file, and samples a drive.
// A drive does not report what was written to it, and reading all of it can take a day. So its sample
// guards against mistakes, and is no proof. Child processes read, because a medium may hang.
import { ShoalError } from '../common/errors.ts'
import { runBounded, statDisk } from '../common/os/unresponsive.ts'

/** What a search has found. Offsets are in bytes. */
export interface Contents {
  /** The name that blkid gives to the format, or null if it knows none. */
  signature: string | null
  /** The offset of the first sector with data that was read, or null. */
  dataAt: number | null
  /** The offset of the first part that cannot be read, or null. */
  unreadableAt: number | null
  /** A SHA-256 by which a later search shows that nothing has changed. */
  digest: string
}

const limitMs = 120_000
/** The exit status of blkid if it finds no signature, and if it finds several that contradict. */
const blkidStatus = { nothing: 2, ambivalent: 8 }

/**
 * What the two programs below share. `read` returns whether a window can be read. A sector of
 * `shoal qualify --drive` is no data. It names its own offset (native/crates/qualify/src/stamp.rs).
 */
const reader = `
const fs = require('node:fs')
const [file, size] = [fs.openSync(process.argv[1], 'r'), Number(process.argv[2])]
const windowBytes = 2 ** 18
const [window, zeros] = [Buffer.alloc(windowBytes), Buffer.alloc(windowBytes)]
const hash = require('node:crypto').createHash('sha256')
const found = { dataAt: null, unreadableAt: null }
const finish = next => console.log(JSON.stringify({ ...found, digest: hash.digest('hex'), next }))
function read(start) {
  try {
    window.fill(0, fs.readSync(file, window, { position: start }))
  } catch {
    found.unreadableAt = start
    return false
  }
  if (window.equals(zeros)) return true
  hash.update(String(start)).update(window)
  for (let at = 0; at < windowBytes && found.dataAt === null; at += 512) {
    const isStamp = start + at > 0 && window.readBigUInt64LE(at + 8) === BigInt(start + at)
    if (!isStamp && window.compare(zeros, 0, 512, at, at + 512) !== 0) found.dataAt = start + at
  }
  return true
}`

/**
 * Reads the first 16 MiB, and 256 windows of 256 KiB that are spread over the rest, which takes a
 * rotating disk about three seconds. A drive of up to 80 MiB is read completely.
 */
const driveSampler = `${reader}
const [leading, spread] = [64, 256]
const rest = Math.max(Math.ceil(size / windowBytes) - leading, 0)
const count = Math.min(rest, spread)
const windows = Array.from({ length: leading + count }, (_, at) =>
  at < leading ? at : leading + Math.floor(((at - leading) * rest) / count))
windows.every(one => read(one * windowBytes))
finish()`

/**
 * Reads a file from an offset up to its first data, and skips its holes. After 512 MiB it reports the
 * `next` offset instead, so that a large file is not mistaken for one that hangs. The ranges are listed
 * first, because lseek(2) counts preallocated blocks as data once they have been read ahead. The digest
 * covers the time of the last write. Without `node:ffi`, which is experimental, the holes are read too.
 */
const fileScanner = `${reader}
const [seekData, seekHole] = [3, 4]
function rangesFrom(offset) {
  const signature = { arguments: ['i32', 'i64', 'i32'], return: 'i64' }
  const { lseek } = require('node:ffi').dlopen(null, { lseek: signature }).functions
  const seek = (from, whence) => Number(lseek(file, BigInt(from), whence))
  const ranges = []
  for (let start = seek(offset, seekData); start >= 0; start = seek(ranges.at(-1)[1], seekData))
    ranges.push([start, Math.max(seek(start, seekHole), start + 1)])
  if (seek(offset, seekHole) < 0) throw new Error('the file system does not report holes')
  return ranges
}
function scan(offset) {
  let ranges = [[offset, size]]
  try {
    ranges = rangesFrom(offset)
  } catch {}
  let left = 2 ** 29 / windowBytes
  for (const [start, end] of ranges) {
    for (offset = Math.max(offset, start - (start % windowBytes)); offset < end; offset += windowBytes) {
      if (!read(offset) || found.dataAt !== null) return undefined
      if (--left === 0) return offset + windowBytes
    }
  }
}
const { ino, mtimeNs } = fs.fstatSync(file, { bigint: true })
hash.update([ino, mtimeNs].join())
finish(scan(Number(process.argv[3])))`

/**
 * Searches the medium at `path`, which has `sizeBytes`.
 * @throws ShoalError `unsupported` without blkid; `timeout` or `io` if the medium cannot be read.
 */
export async function searchContents(path: string, sizeBytes: number): Promise<Contents> {
  const program = (await statDisk(path))?.isFile() ? fileScanner : driveSampler
  const readFrom = async (offset: number): Promise<Omit<Contents, 'signature'>> => {
    const args = ['--no-warnings', '-e', program, path, `${sizeBytes}`, `${offset}`]
    const { next, ...found } = JSON.parse((await inspect(path, process.execPath, args)).stdout)
    return next === undefined ? found : readFrom(next)
  }
  const [signature, found] = await Promise.all([readSignature(path), readFrom(0)])
  return { signature, ...found }
}

/** Returns the format that blkid finds at `path`, or null. It throws as `searchContents` does. */
export async function readSignature(path: string): Promise<string | null> {
  const args = ['--probe', '--output', 'export', path]
  const { status, stdout } = await inspect(path, 'blkid', args, Object.values(blkidStatus))
  if (status === blkidStatus.ambivalent) return 'the signatures of several formats'
  return /^(?:PT)?TYPE=(.+)$/m.exec(stdout)?.[1] ?? null
}

/** Describes the data that a search has found, such as `VMFS_volume_member`. Null means none. */
export function describeData({ signature, dataAt, unreadableAt }: Contents): string | null {
  if (signature !== null) return signature
  if (dataAt !== null) return `data at byte ${dataAt}`
  return unreadableAt === null ? null : `sectors that cannot be read, after byte ${unreadableAt}`
}

async function inspect(path: string, program: string, args: string[], accepted: number[] = []) {
  const ending = await runBounded(program, args, limitMs)
  if (ending === 'missing') {
    throw new ShoalError('unsupported', `${program} is not installed`, {
      next: 'install the package util-linux',
    })
  }
  const next = 'check the drive, and the kernel log'
  if (ending === 'hung') throw new ShoalError('timeout', `${path} does not respond`, { next })
  if ([0, ...accepted].includes(ending.status ?? -1)) return ending
  const why = /^Error: (.*)/m.exec(ending.stderr)?.[1] ?? ending.stderr.trim()
  throw new ShoalError('io', `${path} cannot be searched for data`, { why, next })
}
