// Searches a device or a file for data, before Shoal overwrites it. The data process reads only both ends,
// and some formats keep those empty. This asks blkid(8), and samples the whole medium. A sample can miss
// data, so it is a guard against mistakes and no proof. Child processes read, because a medium may hang.
import { ShoalError } from '../common/errors.ts'
import { runBounded } from '../common/os/unresponsive.ts'

/** What a search has found. Offsets are in bytes. */
export interface Contents {
  /** The name that blkid gives to the format, or null if it knows none. */
  signature: string | null
  /** The offset of the first sector with data in the sample, or null. */
  dataAt: number | null
  /** The offset of the first part of the sample that cannot be read, or null. */
  unreadableAt: number | null
  /** The SHA-256 of the sample, by which a later search shows that nothing has changed. */
  digest: string
}

const limitMs = 120_000
/** The exit status of blkid if it finds no signature, and if it finds several that contradict. */
const blkidStatus = { nothing: 2, ambivalent: 8 }

/**
 * Reads the first 16 MiB, and 256 windows of 256 KiB that are spread over the rest, which takes a
 * rotating disk about three seconds. A medium of up to 80 MiB is read completely. A sector of
 * `shoal qualify --drive` is no data. It names its own offset (native/crates/qualify/src/stamp.rs).
 */
const sampler = `
const fs = require('node:fs')
const [path, size] = [process.argv[1], Number(process.argv[2])]
const [windowBytes, leading, spread] = [2 ** 18, 64, 256]
const rest = Math.max(Math.ceil(size / windowBytes) - leading, 0)
const count = Math.min(rest, spread)
const windows = Array.from({ length: leading + count }, (_, at) =>
  at < leading ? at : leading + Math.floor(((at - leading) * rest) / count))
const [window, zeros] = [Buffer.alloc(windowBytes), Buffer.alloc(windowBytes)]
const hash = require('node:crypto').createHash('sha256')
const found = { dataAt: null, unreadableAt: null }
const file = fs.openSync(path, 'r')
for (const start of windows.map(one => one * windowBytes)) {
  try {
    window.fill(0, fs.readSync(file, window, { position: start }))
  } catch {
    found.unreadableAt = start
    break
  }
  if (window.equals(zeros)) continue
  hash.update(String(start)).update(window)
  for (let at = 0; at < windowBytes && found.dataAt === null; at += 512) {
    const isStamp = start + at > 0 && window.readBigUInt64LE(at + 8) === BigInt(start + at)
    if (!isStamp && window.compare(zeros, 0, 512, at, at + 512) !== 0) found.dataAt = start + at
  }
}
console.log(JSON.stringify({ ...found, digest: hash.digest('hex') }))`

/**
 * Searches the medium at `path`, which has `sizeBytes`.
 * @throws ShoalError `unsupported` without blkid; `timeout` or `io` if the medium cannot be read.
 */
export async function searchContents(path: string, sizeBytes: number): Promise<Contents> {
  const [signature, sample] = await Promise.all([
    readSignature(path),
    inspect(path, process.execPath, ['-e', sampler, path, `${sizeBytes}`]),
  ])
  return { signature, ...JSON.parse(sample.stdout) }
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
