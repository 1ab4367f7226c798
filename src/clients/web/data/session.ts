// A signed-in session. It owns the token, the data that all pages share, and the loops that keep
// that data current. The token is kept in session storage, so it survives a reload but not the tab.
import type { Reply } from '../../../api/contract.ts'
import { ShoalError } from '../../../common/errors.ts'
import { refuseOlderDaemon } from '../../../common/older-daemon.ts'
import { type Role, roles } from '../../../common/roles.ts'
import { parseSignInTokenName } from '../../../common/sign-in.ts'
import type { Action } from './action.ts'
import { type ClusterEvent, ConsoleClient } from './client.ts'
import { IoHistory } from './io-history.ts'

/** The build replaces this name with the version of the package. */
declare const consoleVersion: string

const tokenKey = 'shoal.token'
/** The time between two I/O samples, and between two readings of the status. */
export const refreshMs = 2_000
/** The number of events that are read at first. */
const eventsAtFirst = 20
/** The most events that are kept. */
const eventsMax = 1_000
const noticeMs = 5_000
/** The time within which one refresh covers all events, because those arrive in bursts. */
const burstMs = 250
/**
 * The longest refresh interval of a query that is also repeated after every cluster event. A query
 * with a longer interval is too costly for that.
 */
const eventDrivenMsMax = 15_000

/** Returns the token of this tab's previous session, if it was not signed out. */
export function savedToken(): string | null {
  return sessionStorage.getItem(tokenKey)
}

/** The state of the console between signing in and signing out. */
export class Session {
  readonly client: ConsoleClient
  readonly user: Reply<'token.whoami'>
  readonly io = new IoHistory(refreshMs)
  /** The latest reply to each query, with its time, so that a page that is opened again need not wait. */
  readonly cache = new Map<string, { data: unknown; readMs: number }>()
  /** The queries whose shown reply could not be refreshed in time. */
  readonly outdated = new Set<object>()
  /** The event log, oldest first; null until it has been read. */
  events: ClusterEvent[] | null = null
  /** The confirmation of the operator's latest action, for a few seconds. */
  notice: string | null = null
  /** The action whose dialog is open. */
  action: Action | null = null
  /** The volume whose I/O the samples include. All of them would be too much to transfer. */
  watchedVolume = ''
  readonly #onEnd: (reason: unknown) => void
  /** Emits `change` for the fields above, `stale` for the replies to queries, and `acted`. */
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
   * @throws ShoalError if the token is rejected, as that of a mirror is, or the peer does not respond.
   */
  static async open(token: string, onEnd: (reason: unknown) => void): Promise<Session> {
    // Other characters cannot be sent in a header.
    if (!/^[!-~]+$/.test(token)) {
      throw new ShoalError('usage', 'this is not a token', {
        next: 'paste the whole token, which starts with shoal_',
      })
    }
    const client = new ConsoleClient(token, () => sessionStorage.removeItem(tokenKey))
    const user = await client.call('token.whoami').catch((error: ShoalError) => {
      if (error.code !== 'denied') throw error
      throw new ShoalError('denied', 'this token cannot use the console', {
        why: error.why,
        next: 'create another: shoal token create NAME --role viewer',
      })
    })
    sessionStorage.setItem(tokenKey, token)
    // Between the installation of a release and its restart, the old daemon serves the new console.
    refuseOlderDaemon((await client.call('version.show')).control, consoleVersion)
    return new Session(token, user, onEnd)
  }

  /** Whether the token is limited to some volumes. It can then read nothing about the cluster. */
  get isScoped(): boolean {
    return this.user.prefix !== undefined
  }

  /** The name of the user who has signed in, or else that of the token. */
  get displayName(): string {
    return parseSignInTokenName(this.user.name)?.user ?? this.user.name
  }

  /** Ends the session, and revokes its token if a sign-in has created it. */
  signOut(): void {
    this.end()
    // If the peer does not respond, the token is forgotten all the same, and expires.
    if (parseSignInTokenName(this.user.name)) this.client.call('sign_in.end').catch(() => null)
  }

  /** Whether to offer what needs `role`. The peer checks it again for each request. */
  may(role: Role): boolean {
    return roles.indexOf(this.user.role) >= roles.indexOf(role)
  }

  /** Opens the dialog of `action`, or closes the dialog if it is null. */
  show(action: Action | null): void {
    this.action = action
    this.#emit('change')
  }

  /** Records whether the reply that `query` shows is out of date. */
  markOutdated(query: object, isOutdated: boolean): void {
    if (this.outdated.has(query) === isOutdated) return
    if (isOutdated) this.outdated.add(query)
    else this.outdated.delete(query)
    this.#emit('change')
  }

  /** Reads the whole event log. It keeps the events that have arrived meanwhile. */
  async readAllEvents(): Promise<void> {
    this.#mergeEvents(await this.client.call('event.list'))
  }

  #mergeEvents(events: ClusterEvent[]): void {
    const byId = new Map([...(this.events ?? []), ...events].map(event => [event.id, event]))
    this.events = [...byId.values()].sort((a, b) => a.id - b.id).slice(-eventsMax)
    this.#emit('change')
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
    this.#emit('acted')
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
   * Runs `query` every `intervalOf()` ms while the tab is visible, until `signal` aborts. It runs early after
   * an action and, unless its interval is long, after an event. The runs never overlap.
   */
  async repeat(
    query: () => Promise<void>,
    intervalOf: () => number,
    signal: AbortSignal,
  ): Promise<void> {
    while (!signal.aborted && !this.#ended.signal.aborted) {
      const due = new AbortController()
      const trigger = intervalOf() > eventDrivenMsMax && !document.hidden ? 'acted' : 'stale'
      this.#emitter.addEventListener(trigger, () => due.abort(), { signal: due.signal })
      if (!document.hidden) await query()
      await pause(intervalOf() - burstMs, due.signal)
      due.abort()
      await pause(burstMs)
    }
  }

  /**
   * Opens the streams of events and I/O while the tab is visible, and closes them otherwise. A
   * browser opens only six connections to one host.
   */
  #followIfVisible(): void {
    this.#following.abort()
    if (document.hidden) return
    this.#following = new AbortController()
    this.#emit('stale')
    if (this.isScoped) return
    void this.#followIo(this.#following.signal)
    void this.#followEvents(this.#following.signal)
  }

  async #followIo(signal: AbortSignal): Promise<void> {
    // The first sample is short, so that the page has figures at once.
    for (let window_ms = refreshMs / 4; !signal.aborted; window_ms = refreshMs) {
      const query = { window_ms, volume: this.watchedVolume }
      const stats = await this.client.call('stats.show', { query }).catch(() => null)
      if (signal.aborted) return
      this.io.add(Date.now(), stats)
      this.#emit('change')
      if (!stats) await pause(refreshMs)
    }
  }

  async #followEvents(signal: AbortSignal): Promise<void> {
    const append = (event: ClusterEvent) => {
      this.#mergeEvents([event])
      this.#emit('stale')
    }
    while (!signal.aborted) {
      try {
        const after = this.events?.at(-1)?.id
        const query = after === undefined ? { limit: eventsAtFirst } : { after }
        const events = await this.client.call('event.list', { query })
        if (signal.aborted) return
        this.#mergeEvents(events)
        await this.client.followEvents(events.at(-1)?.id ?? after ?? 0, append, signal)
      } catch {
        // The status query reports an unreachable peer.
      }
      await pause(refreshMs)
    }
  }

  #emit(type: 'change' | 'stale' | 'acted'): void {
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
