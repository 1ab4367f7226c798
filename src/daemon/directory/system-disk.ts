// Watches the system disk, which is the one that holds the peer directory
// (docs/internals/processes.md). It proves a durable write every few
// seconds, and its findings reach the other peers in this peer's report.
import { constants, type StatsFs } from 'node:fs'
import { stat, statfs, truncate, writeFile } from 'node:fs/promises'
import type { Clock } from '../../common/clock.ts'
import { formatAge } from '../../common/duration.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import type { PeerPaths } from '../../common/paths.ts'
import { shellQuote } from '../../common/text/shell-quote.ts'
import { formatSize } from '../../common/units.ts'

/** The interval between two test writes to the system disk. */
const probeMs = 5_000
/**
 * The number of check intervals after which a test write counts as hung. Unlike time, the intervals
 * stop in a paused process.
 */
const hungChecks = 2
/**
 * When the system disk counts as slow: after `probes` test writes in a row have each taken `ms`,
 * which is as long as a lease.
 */
const slow = { probes: 3, ms: 2_000 }
/**
 * The free space below which Shoal warns about the system disk: the smaller of `bytes` and this
 * `share` of the disk's size.
 */
const low = { bytes: 2 ** 30, share: 0.05 }
/**
 * The free space in bytes, including the reserve, below which the system disk counts as full. The
 * next entries of the consensus log may then not fit.
 */
const writableBytesMin = 2 ** 20
const probeBlock = Buffer.alloc(4096)

/**
 * The result of one test write to the system disk, with the disk's free space. All sizes are in
 * bytes.
 */
export interface Probe {
  totalBytes: number
  /** The bytes that any user may still write. It is 0 without a free inode. */
  availableBytes: number
  /** The bytes that Shoal could still write, including its reserve. */
  writableBytes: number
  /** Whether no file can be created, whatever space is free. */
  lacksInodes?: boolean
  /** The code of the error with which the write has failed, other than for lack of space. */
  error: string | null
}

/** Dependencies of `SystemDisk`. */
export interface SystemDiskInit {
  dir: string
  clock: Clock
  probe: () => Promise<Probe>
  /** Returns why the data process cannot write the consensus log, or null if it can. */
  readLogFault: () => Promise<string | null>
}

/**
 * Watches the disk that holds the peer directory, with periodic test writes, and keeps their latest
 * results.
 */
export class SystemDisk {
  readonly #init: SystemDiskInit
  #running: { startedMs: number; checks: number } | null = null
  #last: Probe | null = null
  #slowProbes = 0
  #logFault: string | null = null

  constructor(init: SystemDiskInit) {
    this.#init = init
  }

  /** Starts the checks. The data process has a loop of its own, because it may be slow to reply. */
  start(loops: Loops): Loop[] {
    const askDataProcess = async () => {
      this.#logFault = await this.#init.readLogFault()
    }
    const probing = loops.repeat('probe the system disk', probeMs, () => this.#check(loops))
    probing.wake()
    return [probing, loops.repeat('check the consensus log', probeMs, askDataProcess)]
  }

  /** Returns at most one finding, about the worst fault. */
  findings(): MachineFinding[] {
    const failure = this.#failure()
    if (failure) return [{ health: 'error', code: 'system_disk_failed', ...failure }]
    const last = this.#last
    if (last && last.availableBytes < Math.min(low.bytes, low.share * last.totalBytes)) {
      const message =
        last.availableBytes < writableBytesMin
          ? `the system disk is full, and Shoal uses its last ${formatSize(last.writableBytes)}`
          : `the system disk has only ${formatSize(last.availableBytes)} left`
      return [{ health: 'warn', code: 'system_disk_low', message, next: this.#freeSpaceAdvice() }]
    }
    if (this.#slowProbes < slow.probes) return []
    const message = `a write to the system disk takes more than ${slow.ms / 1000} s, which delays every change of the cluster`
    return [{ health: 'warn', code: 'system_disk_slow', message, next: this.#checkDiskAdvice() }]
  }

  #failure(): { message: string; next: string } | null {
    const failed = (condition: string, next = this.#checkDiskAdvice()) => ({
      message: `the system disk ${condition}, so that peer cannot vote, and may fail to accept clients or to restart`,
      next,
    })
    if (this.#running && this.#running.checks >= hungChecks)
      return failed(
        `has been hanging for ${formatAge(this.#init.clock.monotonicMs() - this.#running.startedMs)}`,
      )
    if (this.#last?.error === 'EROFS') return failed('is read-only')
    if (this.#last?.error) return failed(`fails its writes (${this.#last.error})`)
    if (this.#last?.lacksInodes)
      return failed(
        'has no free inode',
        `delete files on the file system of ${shellQuote(this.#init.dir)}`,
      )
    if (this.#last && this.#last.writableBytes < writableBytesMin)
      return failed('is full', this.#freeSpaceAdvice())
    return this.#logFault === null ? null : failed(`has failed (${this.#logFault})`)
  }

  #freeSpaceAdvice(): string {
    return `free space on the file system of ${shellQuote(this.#init.dir)}`
  }

  #checkDiskAdvice(): string {
    return `check the kernel log, and the disk that holds ${shellQuote(this.#init.dir)}`
  }

  /**
   * Starts a test write to the system disk, unless one is still running. At most one probe is in
   * flight, because one that hangs holds a thread of the pool.
   */
  #check(loops: Loops): void {
    if (this.#running) this.#running.checks++
    else void loops.attempt('write to the system disk', () => this.#probe())
  }

  async #probe(): Promise<void> {
    const { clock, probe } = this.#init
    const startedMs = clock.monotonicMs()
    this.#running = { startedMs, checks: 0 }
    try {
      this.#last = await probe()
      this.#slowProbes = clock.monotonicMs() - startedMs > slow.ms ? this.#slowProbes + 1 : 0
    } finally {
      this.#running = null
    }
  }
}

/** Overwrites one block durably and in place, and measures the space. It never rejects. */
export async function probeSystemDisk(paths: PeerPaths): Promise<Probe> {
  const flag = constants.O_WRONLY | constants.O_CREAT | constants.O_DSYNC
  try {
    await writeFile(paths.writeProbe, probeBlock, { flag, mode: 0o600 }).catch(thrown => {
      // A file system that copies on write needs space even for this. The figures below decide then.
      if (thrown.code !== 'ENOSPC') throw thrown
    })
    const space = await statfs(paths.dir)
    const reserve = await stat(paths.reserve).catch(() => ({ size: 0 }))
    return { ...figuresOf(space, reserve.size), error: null }
  } catch (thrown) {
    const error = (thrown as NodeJS.ErrnoException).code ?? String(thrown)
    return { totalBytes: 0, availableBytes: 0, writableBytes: 0, error }
  }
}

function figuresOf(space: StatsFs, reserveBytes: number): Omit<Probe, 'error'> {
  // A file system without a size limit reports no blocks.
  if (space.blocks === 0)
    return { totalBytes: Infinity, availableBytes: Infinity, writableBytes: Infinity }
  const totalBytes = space.blocks * space.bsize
  if (space.files > 0 && space.ffree === 0)
    return { totalBytes, availableBytes: 0, writableBytes: 0, lacksInodes: true }
  const availableBytes = space.bavail * space.bsize
  return { totalBytes, availableBytes, writableBytes: availableBytes + reserveBytes }
}

/** Releases a part of the reserve if the file system is full, so that the files of a start can be written. */
export async function makeRoomForStart(paths: PeerPaths): Promise<void> {
  const reserveBytes = (await stat(paths.reserve).catch(() => null))?.size ?? 0
  if (reserveBytes === 0) return
  if (figuresOf(await statfs(paths.dir), 0).availableBytes >= writableBytesMin) return
  await truncate(paths.reserve, Math.max(0, reserveBytes - writableBytesMin))
}
