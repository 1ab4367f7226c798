// Tests a drive of this machine that belongs to no cluster, for `shoal qualify --drive`. It needs no daemon.
import { closeSync, openSync, readSync, statSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { ShoalError } from '../../common/errors.ts'
import { type Layer, layersOf } from '../../common/os/device-stack.ts'
import { systemRandom } from '../../common/random.ts'
import { findVolumeDevice } from '../../disk/backing.ts'
import { describeData, searchContents } from '../../disk/contents.ts'
import { askDrive, drivesUnder } from '../../disk/write-cache.ts'
import { native } from '../../native.ts'
import { readFlushes } from '../../services/qualify/probes.ts'
import { blockBytes, Workload } from '../../services/qualify/workload.ts'
import { flushesBetween, measurementOf } from './ladder.ts'
import { driveRemarks, verificationRemarks } from './remarks.ts'
import { type LoadName, loads, type Report, type Rung } from './report.ts'
import { finishReport, type QualifyRequest } from './run.ts'

const regionBytes = 4 * 2 ** 20
const regionsMax = 1024
const sectorBytes = 512
/**
 * The part at each end of the drive that is not written, so that no tool finds a signature there.
 */
const marginBytes = 4 * regionBytes

/** Returns whether the places of both superblocks hold only zeros. */
function hasBlankEnds(path: string, size: number): boolean {
  const file = openSync(path, 'r')
  const block = Buffer.alloc(blockBytes)
  const isBlank = (position: number) =>
    readSync(file, block, { position }) === blockBytes && block.every(byte => byte === 0)
  try {
    return isBlank(0) && isBlank(size - blockBytes)
  } finally {
    closeSync(file)
  }
}

/**
 * Returns the position of the first sector that holds data, in a `region` that was read at the byte `start`.
 * A sector of an earlier test does not count. It names its position (native/crates/qualify/src/stamp.rs).
 */
function findData(region: Buffer, start: number): number | undefined {
  const zeros = Buffer.alloc(sectorBytes)
  for (let at = 0; at < region.length; at += sectorBytes) {
    const isBlank = zeros.compare(region, at, at + sectorBytes) === 0
    if (!isBlank && region.readBigUInt64LE(at + 8) !== BigInt(start + at)) return start + at
  }
  return undefined
}

function holdsError(path: string, data: string): ShoalError {
  return new ShoalError('refused', `${path} cannot be tested`, {
    why: `it holds ${data}`,
    next: 'if nothing needs that data, erase the whole drive with blkdiscard --zeroout',
  })
}

/** A blank drive, which is held exclusively for as long as this object exists. */
export class UnusedDrive {
  readonly #path: string
  readonly #claim: { content(): { size: number; clusterId?: string; foreign?: string } }

  /**
   * Opens a drive for a test that overwrites parts of it.
   * @throws ShoalError `refused` unless `path` is a block device that is blank and not in use.
   */
  static async open(path: string): Promise<UnusedDrive> {
    return new UnusedDrive(path, await layersOf(path))
  }

  private constructor(path: string, layers: Layer[]) {
    const refuse = (why: string) =>
      new ShoalError('refused', `${path} cannot be tested`, {
        why,
        next: 'as root, name a blank drive that shoal disk scan lists',
      })
    if (!statSync(path, { throwIfNoEntry: false })?.isBlockDevice())
      throw refuse('it is no block device')
    // A virtual machine does not hold its volume exclusively.
    const volume = findVolumeDevice(layers)
    if (volume) throw refuse(`${volume.path} may be a volume`)
    const { Eraser } = native()
    try {
      this.#claim = new Eraser(path)
    } catch (thrown) {
      throw refuse((thrown as Error).message)
    }
    const { size, clusterId, foreign } = this.#claim.content()
    if (clusterId !== undefined) throw refuse('it is a disk of a cluster')
    if (foreign !== undefined) throw refuse(`it holds ${foreign}`)
    if (size < 2 * marginBytes + regionBytes) throw refuse('it is too small')
    if (!hasBlankEnds(path, size))
      throw refuse('it holds a store of Shoal that is damaged, unfinished or of another release')
    this.#path = path
  }

  /**
   * Overwrites up to 4 GiB, spread over the drive.
   * @throws ShoalError `refused` if those hold data; `io`; `timeout`.
   */
  async qualify(request: Pick<QualifyRequest, 'runtimeMs' | 'note' | 'signal'>): Promise<Report> {
    request.note('checking that the drive is blank')
    await this.#refuseContents()
    await this.#refuseData(request.signal)
    const found = await drivesUnder(this.#path)
    const nodes = found.map(one => one.node)
    const drives: Report['drives'] = []
    for (const { node, cache, ...drive } of found) {
      const answer = cache === 'unknown' ? await askDrive(node) : cache
      drives.push({ peer: null, role: 'disk', disk: null, has_log: false, ...drive, cache: answer })
    }
    const rung: Rung = { kind: 'unused', peer: null, results: {} }
    let workload: Workload | undefined
    for (const load of Object.keys(loads) as LoadName[]) {
      request.signal.throwIfAborted()
      request.note(`measuring ${load.replace('_', ' ')}s`)
      const { direction, block_size, depth } = loads[load]
      if (direction === 'write') workload = this.#workload(block_size)
      const before = await Promise.all(nodes.map(readFlushes))
      const sample = await workload!.measure(direction, depth, request.runtimeMs)
      const after = await Promise.all(nodes.map(readFlushes))
      const flushes = flushesBetween([before, after], nodes, sample)
      rung.results[load] = { ...measurementOf(load, sample), flushes }
    }
    const remarks = [...verificationRemarks([rung]), ...driveRemarks(drives, [rung])]
    const conclusion = {
      message: `A synchronous write to the drive takes ${rung.results.single_write!.p50_us} µs.`,
      next: 'add it to a cluster, and test that: shoal qualify',
    }
    return finishReport({
      peers: [],
      drives,
      redundancy: null,
      remarks,
      conclusion,
      ladder: [rung],
      drill: null,
    })
  }

  /** Refuses a drive with data anywhere, because the zeros that the test overwrites may belong to that. */
  async #refuseContents(): Promise<void> {
    const data = describeData(await searchContents(this.#path, this.#claim.content().size))
    if (data !== null) throw holdsError(this.#path, data)
  }

  /**
   * Refuses a drive that has data in the regions to be overwritten. Blank ends prove little: some
   * programs use a drive without a signature.
   */
  async #refuseData(signal: AbortSignal): Promise<void> {
    const file = await open(this.#path)
    const region = Buffer.alloc(regionBytes)
    try {
      for (const start of this.#regionStarts()) {
        signal.throwIfAborted()
        const { bytesRead } = await file
          .read(region, 0, regionBytes, start)
          .catch(() => ({ bytesRead: 0 }))
        if (bytesRead < regionBytes) {
          throw new ShoalError('io', `${this.#path} cannot be read after byte ${start}`, {
            next: 'look for its errors in the kernel log',
          })
        }
        const position = findData(region, start)
        if (position !== undefined) throw holdsError(this.#path, `data at byte ${position}`)
      }
    } finally {
      await file.close()
    }
  }

  #regionStarts(): number[] {
    const fitting = Math.floor((this.#claim.content().size - 2 * marginBytes) / regionBytes)
    const count = Math.min(fitting, regionsMax)
    const stride = Math.floor(fitting / count) * regionBytes
    return Array.from({ length: count }, (_, index) => marginBytes + index * stride)
  }

  #workload(requestBytes: number): Workload {
    return new Workload({
      target: { path: this.#path },
      tag: Number.parseInt(systemRandom.hex(6), 16),
      starts: this.#regionStarts(),
      region_bytes: regionBytes,
      request_bytes: requestBytes,
      is_scattered: true,
    })
  }
}
