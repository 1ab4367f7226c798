// A signed-in session. It owns the token, the data that all pages share, and the loops that keep
// that data current. The token is kept in session storage, so it survives a reload but not the tab.
import type { Reply } from '../../api/contract.ts'
import { ShoalError } from '../../common/errors.ts'
import { type ClusterEvent, ConsoleClient } from './client.ts'
import { IoHistory } from './io-history.ts'

const tokenKey = 'shoal.token'
/** The time between two I/O samples, and between two readings of the status. */
export const refreshMs = 2_000
const eventsMax = 1_000
const noticeMs = 5_000
/** Events arrive in bursts. One refresh covers all that arrive within this time. */
const burstMs = 250

/** Returns the token of this tab's previous session, if it was not signed out. */
export function savedToken(): string | null {
  return sessionStorage.getItem(tokenKey)
}

/** The state of the console between signing in and signing out. */
export class Session {
  readonly client: ConsoleClient
  readonly user: Reply<'token.whoami'>
  readonly io = new IoHistory(refreshMs)
  /** The latest reply to each query, so that a page shows data as soon as it is opened again. */
  readonly cache = new Map<string, unknown>()
  /** The event log, oldest first; null until it has been read. */
  events: ClusterEvent[] | null = null
  /** The confirmation of the operator's latest action, for a few seconds. */
  notice: string | null = null
  readonly #onEnd: (reason: unknown) => void
  /** Emits `change` when the fields above change, and `stale` when queries should be repeated. */
  readonly #emitter = new EventTarget()
  readonly #ended = new AbortController()
  #following = new AbortController()

  private constructor(token: string, user: Session['user'], onEnd: (reason: unknown) => void) {
    this.client = new ConsoleClient(token, error => this.end(error))
    this.user = user
    this.#onEnd = onEnd
    const { signal } = this.#ended
    document.addEventListener('visibilitychange', () => this.#followIfVisible(), { signal })
    this.#followIfVisible()
  }

  /**
   * Signs in. `onEnd` receives null after a sign-out, and otherwise the error that ended the session.
   * @throws ShoalError if the token is rejected or the peer does not respond.
   */
  static async open(token: string, onEnd: (reason: unknown) => void): Promise<Session> {
    // Other characters cannot be sent in a header.
    if (!/^[!-~]+$/.test(token)) {
      throw new ShoalError('usage', 'this is not a token', {
        next: 'paste the whole token, which starts with shoal_',
      })
    }
    const client = new ConsoleClient(token, () => sessionStorage.removeItem(tokenKey))
    const user = await client.call('token.whoami')
    sessionStorage.setItem(tokenKey, token)
    return new Session(token, user, onEnd)
  }

  /** Whether to offer actions. The peer checks the role again for each request. */
  get mayOperate(): boolean {
    return this.user.role !== 'viewer'
  }

  /** Forgets the token and stops all requests. */
  end(reason: unknown = null): void {
    if (this.#ended.signal.aborted) return
    sessionStorage.removeItem(tokenKey)
    this.#ended.abort()
    this.#following.abort()
    this.#onEnd(reason)
  }

  /** Confirms an action to the operator, and refreshes what it has changed. */
  report(notice: string): void {
    this.notice = notice
    this.#emit('change')
    this.#emit('stale')
    setTimeout(() => {
      if (this.notice === notice) this.notice = null
      this.#emit('change')
    }, noticeMs)
  }

  /** Calls `listener` after each change of the public fields, until `signal` aborts. */
  onChange(listener: () => void, signal: AbortSignal): void {
    this.#emitter.addEventListener('change', listener, { signal })
  }

  /**
   * Runs `query` every `intervalMs` while the tab is visible, and early after an event or an action,
   * until `signal` aborts. The runs never overlap.
   */
  async repeat(query: () => Promise<void>, intervalMs: number, signal: AbortSignal): Promise<void> {
    while (!signal.aborted && !this.#ended.signal.aborted) {
      const due = new AbortController()
      this.#emitter.addEventListener('stale', () => due.abort(), { signal: due.signal })
      if (!document.hidden) await query()
      await pause(intervalMs - burstMs, due.signal)
      due.abort()
      await pause(burstMs)
    }
  }

  /** A hidden tab holds no connection, because a browser opens only six to one host. */
  #followIfVisible(): void {
    this.#following.abort()
    if (document.hidden) return
    this.#following = new AbortController()
    void this.#followIo(this.#following.signal)
    void this.#followEvents(this.#following.signal)
    this.#emit('stale')
  }

  async #followIo(signal: AbortSignal): Promise<void> {
    // The first sample is short, so that the page has figures at once.
    for (let window_ms = refreshMs / 4; !signal.aborted; window_ms = refreshMs) {
      const stats = await this.client.call('stats.show', { query: { window_ms } }).catch(() => null)
      if (signal.aborted) return
      this.io.add(Date.now(), stats)
      this.#emit('change')
      if (!stats) await pause(refreshMs)
    }
  }

  async #followEvents(signal: AbortSignal): Promise<void> {
    const append = (event: ClusterEvent) => {
      this.events = [...(this.events ?? []), event].slice(-eventsMax)
      this.#emit('change')
      this.#emit('stale')
    }
    while (!signal.aborted) {
      try {
        const events = await this.client.call('event.list')
        if (signal.aborted) return
        this.events = events
        this.#emit('change')
        await this.client.followEvents(events.at(-1)?.id ?? 0, append, signal)
      } catch {
        // The status query reports an unreachable peer.
      }
      await pause(refreshMs)
    }
  }

  #emit(type: 'change' | 'stale'): void {
    this.#emitter.dispatchEvent(new Event(type))
  }
}

/** Resolves after `ms`, or as soon as `signal` has aborted. */
function pause(ms: number, signal?: AbortSignal): Promise<unknown> {
  return new Promise(resolve => {
    setTimeout(resolve, signal?.aborted ? 0 : ms)
    signal?.addEventListener('abort', resolve)
  })
}
