// Freezes the file systems inside virtual machines for the duration of a snapshot. A guest is not thawed when
// the process that froze it dies, so each freeze belongs to a process of its own (guest-guard.ts).
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { extname } from 'node:path'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { sleep } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import type { GuardOrder, GuardReport } from './guest-guard.ts'
import type { Guest } from './guests.ts'

/** The time from the start of a freeze after which the guest is thawed, even if this process hangs. */
const frozenMsMax = 30_000
/** The longest that a snapshot waits for a guest to freeze or thaw. */
const replyMsMax = 20_000

/**
 * Runs `work` while the guests are frozen. They are thawed when it ends, when this process dies, and at the
 * latest after `limitMs`, or as soon as their agents reply again. That can be after a failure of this call,
 * so `onGuard` receives for each guest a promise of whether it has ended up thawed.
 * @throws ShoalError `conflict` if a guest cannot be frozen, in which case `work` has not run; `timeout` if
 *   it is not certain that all stayed frozen until `work` had finished, and are thawed now.
 */
export async function whileGuestsFrozen<T>(
  guests: readonly Guest[],
  signal: AbortSignal,
  work: () => Promise<T>,
  limitMs = frozenMsMax,
  onGuard?: (isThawed: Promise<boolean>) => void,
): Promise<T> {
  const orders = guests.map(guest => {
    if (guest.agent) return { guest: { ...guest, agent: guest.agent }, limitMs }
    throw notFrozen(guest, 'it has no channel for a guest agent')
  })
  const guards = orders.map(order => new Guard(order))
  for (const guard of guards) onGuard?.(guard.isThawed)
  const freeze = async (guard: Guard) => {
    const why = await guard.expect('frozen', signal)
    if (why !== null) throw notFrozen(guard.guest, why)
  }
  const thaw = async (guard: Guard) => {
    guard.release()
    const why = await guard.expect('thawed')
    if (why === null) return
    throw new ShoalError('timeout', 'the snapshot was taken, but may only be crash-consistent', {
      why: `the guest in process ${guard.guest.pid} has not confirmed its thaw: ${why}`,
      next: 'check that the guest can write; if it has moved to another host, thaw it there',
    })
  }
  try {
    await Promise.all(guards.map(freeze))
    const result = await work()
    await Promise.all(guards.map(thaw))
    return result
  } finally {
    for (const guard of guards) guard.abandon()
  }
}

/** Thaws a guest, for as long as that takes. Returns false if its process has ended first. */
export async function thawGuest({ agent, ...guest }: Guest): Promise<boolean> {
  if (!agent) return true
  const guard = new Guard({ guest: { ...guest, agent }, limitMs: 0 })
  guard.abandon()
  return guard.isThawed
}

function notFrozen({ pid }: Guest, why: string): ShoalError {
  return new ShoalError('conflict', `cannot freeze the guest in process ${pid}`, {
    why,
    next: 'check that the QEMU guest agent runs in it, or omit --freeze',
  })
}

/** The process that freezes one guest. */
class Guard {
  readonly guest: Guest
  /** Resolves when the process has ended, to whether it has left the guest thawed. */
  readonly isThawed: Promise<boolean>
  readonly #process: ChildProcess
  readonly #reports: AsyncIterator<string>

  constructor(order: GuardOrder) {
    // In the daemon's bundle, `import.meta.url` is not this module, and the program is a file beside it.
    const program = new URL(`guest-guard${extname(import.meta.url)}`, import.meta.url)
    this.guest = order.guest
    this.#process = spawn(process.execPath, [fileURLToPath(program), JSON.stringify(order)], {
      detached: true,
      stdio: ['pipe', 'pipe', 'ignore'],
    })
    this.#reports = createInterface(this.#process.stdout!)[Symbol.asyncIterator]()
    // Either failure ends the reports.
    this.#process.on('error', () => undefined).stdin!.on('error', () => undefined)
    this.isThawed = once(this.#process, 'exit').then(
      ([status]) => status === 0,
      () => false,
    )
    this.#process.on('exit', (_status, signal) => {
      if (signal && order.limitMs > 0) new Guard({ ...order, limitMs: 0 }).abandon()
    })
  }

  /**
   * Waits for the next report of the process that freezes the guest. Returns null if the next
   * report is `wanted`, and otherwise the reason.
   */
  async expect(wanted: GuardReport, signal?: AbortSignal): Promise<string | null> {
    const replied = new AbortController()
    const late = sleep(replyMsMax, AbortSignal.any([replied.signal, ...(signal ? [signal] : [])]))
    const next = await Promise.race([this.#reports.next(), late])
    replied.abort()
    if (!next) return 'its agent does not reply'
    if (next.done) return 'the process that guards the freeze has ended'
    const report: GuardReport = JSON.parse(next.value)
    if (report === wanted) return null
    // The text may come from the guest.
    return String((report as { failure: string }).failure)
      .replace(/[^ -~]+/g, ' ')
      .slice(0, 200)
  }

  /** Tells the guard process to thaw the guest. */
  release(): void {
    this.#process.stdin!.end()
  }

  /**
   * Lets the guard thaw the guest, without waiting for that. The thaw may take long, and no longer
   * keeps this process from exiting.
   */
  abandon(): void {
    this.release()
    this.#process.stdout!.destroy()
    this.#process.unref()
  }
}
