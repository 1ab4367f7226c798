// Trims this peer's mounted file systems at an interval, one at a time, so that deleted files return their
// space to the pool. The times of the last trims are in a file of the peer, which a restricted client
// can write too (docs/internals/formats/peer.md).
import { readFile } from 'node:fs/promises'
import type { Clock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import { replaceFile } from '../../common/os/replace-file.ts'
import { trim } from '../../filesystems/trim.ts'

/** Settings and dependencies of `Trims`. An `intervalMs` of 0 disables the trims. */
export interface TrimsInit {
  path: string
  intervalMs: number
  clock: Clock
  log: Log
}

/** A file system that can be trimmed. `sinceMs` is the monotonic time at which it was first seen. */
export interface Trimmable {
  id: number
  volume: string
  dir: string
  sinceMs: number
}

/** A new mount is left alone for this time, in which its program starts. */
const settleMs = 300_000
const retryMs = 3_600_000
/** A trim that hangs with its volume must not keep the others waiting forever. */
const timeoutMs = 6 * 3_600_000

/** Owns the running trim, and the times of the last ones. */
export class Trims {
  /** The trim that is running. */
  running: Promise<void> | null = null
  readonly #init: TrimsInit
  readonly #stop = new AbortController()
  /** The Unix time in ms at which the interval of each volume has begun, by its ID. */
  #trimmedMs: Record<number, number> | undefined

  constructor(init: TrimsInit) {
    this.#init = init
  }

  /** Starts the trim of the mount that has waited longest, if one is due and none is running. */
  async advance(mounts: readonly Trimmable[]): Promise<void> {
    const { path, intervalMs, clock } = this.#init
    if (intervalMs === 0 || mounts.length === 0) return
    this.#trimmedMs ??= await readTimes(path)
    const times = this.#trimmedMs
    // A time in the future, which a wrong clock has left, does not postpone a trim for longer.
    const ageMs = ({ id }: Trimmable) =>
      Math.abs(clock.nowMs() - (times[id] ?? -Number.MAX_SAFE_INTEGER))
    const isSettled = ({ sinceMs }: Trimmable) =>
      clock.monotonicMs() - sinceMs >= Math.min(settleMs, intervalMs)
    const due = mounts.filter(one => isSettled(one) && ageMs(one) >= intervalMs)
    const [next] = due.sort((a, b) => ageMs(b) - ageMs(a))
    if (!next || this.running || this.#stop.signal.aborted) return
    this.running = this.#trim(next, times).finally(() => {
      this.running = null
    })
  }

  /** Interrupts the running trim, which would keep its file system busy, and starts no other. */
  stop(): void {
    this.#stop.abort()
  }

  async #trim({ id, volume, dir }: Trimmable, times: Record<number, number>): Promise<void> {
    const { path, intervalMs, clock, log } = this.#init
    const signal = AbortSignal.any([this.#stop.signal, AbortSignal.timeout(timeoutMs)])
    const isDone = await trim(dir, signal).catch(err => {
      log.warn({ volume, err }, 'failed to trim a file system')
      return false
    })
    if (isDone) log.info({ volume }, 'trimmed a file system')
    const nowMs = clock.nowMs()
    times[id] = isDone ? nowMs : nowMs - Math.max(0, intervalMs - retryMs)
    const recent = Object.entries(times).filter(([, atMs]) => nowMs - atMs < intervalMs)
    await replaceFile(path, `${JSON.stringify(Object.fromEntries(recent))}\n`).catch(err =>
      log.warn({ err }, 'failed to record a trim'),
    )
  }
}

/** A file that is missing or damaged only causes early trims. */
async function readTimes(path: string): Promise<Record<number, number>> {
  try {
    const entries = Object.entries<number>(JSON.parse(await readFile(path, 'utf8')))
    return Object.fromEntries(entries.filter(([, atMs]) => Number.isFinite(atMs)))
  } catch {
    return {}
  }
}
