// Interprets the lease sessions that the leader's data process reports. The reconciler and the failover
// of services both use it to decide which peers are down.
import type { PeerSession } from './protocol.ts'

/** A later expiry than this cannot be an error of measurement. */
const renewalMsMin = 200
/** A peer's failed probes belong together unless they are this far apart. */
const failureGapMs = 10_000

interface Failure {
  /** When the lease would have ended at the first report. */
  expiryMs: number
  reportedMs: number
}

/**
 * Tells a peer that has died from one whose disk does not answer. Both are reported as `gone`, and the
 * second for as long as a head waits for that disk, but it keeps renewing its lease.
 */
export class SessionFilter {
  readonly #failures = new Map<number, Failure>()

  /** Returns the sessions, with `live` for such a peer. `nowMs` is a monotonic time. */
  apply(sessions: readonly PeerSession[], nowMs: number): PeerSession[] {
    for (const [peer, { reportedMs }] of this.#failures)
      if (nowMs - reportedMs > failureGapMs) this.#failures.delete(peer)
    return sessions.map(session => {
      const { peer, state, left_ms } = session
      if (state !== 'gone' && state !== 'lapsed') return session
      const expiryMs = this.#failures.get(peer)?.expiryMs ?? nowMs + left_ms
      this.#failures.set(peer, { expiryMs, reportedMs: nowMs })
      const hasRenewed = state === 'gone' && nowMs + left_ms >= expiryMs + renewalMsMin
      return hasRenewed ? { ...session, state: 'live' } : session
    })
  }
}
