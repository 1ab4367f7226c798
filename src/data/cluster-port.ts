// The interface through which services read and change the cluster state, and call the local
// data process. It owns a copy of the state, which it updates with deltas, and translates rejected
// commands into errors for the operator.

import { type Clock, sleep, systemClock } from '../common/clock.ts'
import { type ErrorCode, ShoalError } from '../common/errors.ts'
import type { Random } from '../common/random.ts'
import type { DataPort } from './client.ts'
import type {
  Applied,
  Command,
  ExpectingCommand,
  Fault,
  NewEvent,
  Rejection,
  RejectionSubject,
} from './command.ts'
import { levelAdvice } from './level.ts'
import type { TimeReport } from './protocol.ts'
import { describeRejection } from './rejection-text.ts'
import { withReservations } from './reservations.ts'
import type { ClusterState } from './state.ts'
import { applyDelta } from './state-delta.ts'
import {
  type Admission,
  type Decide,
  type Decision,
  type Ledger,
  type ResultOf,
  runTransaction,
  transactionState,
  type Write,
  type Writes,
  withCondition,
} from './transaction.ts'

/** Default lifetime of the cached state. An older one is fetched again even without an event. */
const defaultMaxAgeMs = 250
/** How long `tryCatchUp` waits for the leader. */
const catchUpTimeoutMs = 1_000
/** The most requests for the state in flight. After a stall, each queued event would start one. */
const fetchesMax = 4

/** Dependencies of a `ClusterPort`. `random` generates proposal IDs. */
export interface ClusterPortInit {
  clock: Clock
  random: Random
  /** The checks that every transaction passes. Without them, only the cluster rejects commands. */
  admission?: Admission
}

/** Cached access to the cluster state, through the local data process. */
export class ClusterPort {
  /** The local data process. */
  readonly data: DataPort
  readonly #clock: Clock
  readonly #random: Random
  readonly #ledger: Ledger
  readonly #fetches = new Set<Promise<ClusterState>>()
  /** The callers that are waiting in `until`. The next change of the cluster state wakes them. */
  readonly #waits = new Set<AbortController>()
  #cached: { state: ClusterState; readAtMs: number } | undefined
  #reading: Promise<ClusterState> | undefined
  /** The most recent state received, regardless of its age. */
  #last: ClusterState | undefined
  /** Incremented by `invalidate`, so that a read that started earlier is not cached. */
  #generation = 0

  constructor(data: DataPort, init: ClusterPortInit) {
    this.data = {
      request: (method, params) =>
        data.request(method, params).catch(thrown => this.#rethrow(thrown)),
    }
    this.#clock = init.clock
    this.#random = init.random
    this.#ledger = {
      random: init.random,
      admission: init.admission,
      state: () => this.#latest(defaultMaxAgeMs),
      catchUp: () => this.catchUp(),
      propose: command => this.#propose(command),
      stateAfter: (read, index) => this.#stateAfter(read, index),
    }
  }

  /** Drops the cached state. Call it after a `state.changed` event and after a reconnect. */
  invalidate(): void {
    this.#generation++
    this.#cached = undefined
    this.#reading = undefined
    for (const wait of this.#waits) wait.abort()
  }

  /**
   * Waits up to `timeoutMs` until `probe` returns a value. The probe must depend only on the
   * cluster state, and change nothing. It runs after each change, and when the cached state has
   * become too old, because a lost data process sends no event.
   */
  async until<T>(timeoutMs: number, probe: () => Promise<T | undefined>): Promise<T | undefined> {
    const endMs = systemClock.monotonicMs() + timeoutMs
    for (;;) {
      const generation = this.#generation
      const result = await probe()
      const leftMs = endMs - systemClock.monotonicMs()
      if (result !== undefined || leftMs <= 0) return result
      if (generation !== this.#generation) continue
      const wait = new AbortController()
      this.#waits.add(wait)
      await sleep(Math.min(leftMs, defaultMaxAgeMs), wait.signal)
      this.#waits.delete(wait)
    }
  }

  /** Drops everything known about the cluster. Call it when this peer has left the cluster. */
  forget(): void {
    this.invalidate()
    this.#last = undefined
  }

  /**
   * Returns the cluster state. Concurrent callers share one request. Within a transaction, it returns
   * the state that the transaction reads.
   *
   * @param maxAgeMs Maximum age of a cached state that is still acceptable. Infinity also accepts one that
   *   is known to be outdated, for facts that hold while this peer is in its cluster.
   * @throws ShoalError `unavailable` if the data process is down or this peer is in no cluster.
   */
  state(maxAgeMs: number = defaultMaxAgeMs): Promise<ClusterState> {
    return transactionState(this.#ledger) ?? this.#latest(maxAgeMs)
  }

  #latest(maxAgeMs: number): Promise<ClusterState> {
    if (maxAgeMs === Infinity && this.#last) return Promise.resolve(this.#last)
    const cached = this.#cached
    if (cached && this.#clock.monotonicMs() - cached.readAtMs < maxAgeMs)
      return Promise.resolve(cached.state)
    if (!this.#reading && this.#fetches.size >= fetchesMax) {
      const retry = () => this.#latest(maxAgeMs)
      return Promise.race(this.#fetches).then(retry, retry)
    }
    this.#reading ??= this.#read(this.#generation)
    return this.#reading
  }

  /** Returns the cluster time, and how the peers' clocks compare with it. */
  time(): Promise<TimeReport> {
    return this.data.request('time.get', {})
  }

  /**
   * Returns the cluster time in ms since the Unix epoch. Every time in the cluster state must be
   * compared with this, and never with this peer's clock. See also `expiryTimeMs`.
   */
  async nowMs(): Promise<number> {
    return (await this.time()).time_ms
  }

  /**
   * Waits until `state` includes every change that any peer has acknowledged. Without this, a name may
   * still refer to an object that has been renamed.
   *
   * @throws ShoalError `unavailable` if no leader answers.
   */
  async catchUp(): Promise<void> {
    await this.data.request('state.barrier', {})
    this.invalidate()
  }

  /**
   * Tries to bring this peer's cluster state up to date, and gives up after a second. It serves
   * lookups that must also work without a quorum.
   */
  tryCatchUp(): Promise<void> {
    return new Promise(resolve => {
      const cancel = this.#clock.after(catchUpTimeoutMs, resolve)
      void this.catchUp()
        .then(resolve, () => resolve())
        .finally(cancel)
    })
  }

  /**
   * Changes the cluster state in a transaction, and resolves after this peer has applied it.
   *
   * `decide` reads the state and returns the writes, or the writes with a reply. If something that it
   * has read changes before the commit, it runs again. A check that is made outside of `decide` may be
   * outdated at the commit.
   *
   * The writes pass the admission, and the space that they make thick volumes need is reserved first.
   *
   * @returns The reply. Without one, the result of the writes, or null if there were none.
   * @throws Whatever `decide` or the admission throws; ShoalError if the cluster rejects the writes (see
   *   `rejectionError`) or cannot commit them; `no_space` if a reservation does not fit.
   */
  change<R extends Writes | Decision<unknown>>(decide: Decide<R>): Promise<ResultOf<R>> {
    const transaction = (other?: Decide<Writes | Decision<unknown>>) =>
      runTransaction(this.#ledger, other ?? decide)
    const result = withReservations({ cluster: this, clock: this.#clock, transaction })
    return result as Promise<ResultOf<R>>
  }

  /**
   * Commits a command that was derived from nothing but the version that it names.
   * @throws As `change`; ShoalError `conflict` if the cluster has another version by now.
   */
  async compareAndSet(command: ExpectingCommand): Promise<Applied> {
    return (await this.change(() => command))!
  }

  /** Adds an entry to the event log. It reports the past, and so depends on no state. @throws As `change`. */
  async recordEvent(event: NewEvent): Promise<void> {
    await this.change(() => ({ type: 'record_event', ...event }))
  }

  /**
   * Runs an operation that must do slow work, such as a call to a bucket, between its checks and its
   * change. `check` runs first, and again within the first transaction that `work` commits.
   * That transaction also makes the write of `options`.
   */
  provided<C, T>(
    check: Decide<C>,
    work: (checked: C) => Promise<T>,
    options?: { writes: Decide<Write> },
  ): Promise<T> {
    return withCondition(this.#ledger, check, work, options)
  }

  /** Like `provided`, but every transaction of `work` repeats the check. */
  asLongAs<T>(check: Decide<unknown>, work: () => Promise<T>): Promise<T> {
    return withCondition(this.#ledger, check, work, { isLasting: true })
  }

  async #propose(command: Command): Promise<{ applied: Applied; index: number }> {
    const { outcome, index } = await this.data.request('propose', {
      command,
      proposal_id: this.#random.hex(16),
    })
    this.invalidate()
    if ('rejected' in outcome) throw rejectionError(this.#withNames(outcome.rejected))
    return { applied: outcome.applied, index }
  }

  /** If the data process does not know the changes of `index` alone, the result has later ones too. */
  async #stateAfter(read: ClusterState, index: number): Promise<ClusterState> {
    if (index === read.index + 1) {
      // Others fetch this state anyway, and it is usually still that of the commit.
      const latest = await this.#latest(defaultMaxAgeMs)
      if (latest.index === index) return latest
    }
    const found = await this.data.request('state.get', { known: read.tag, at: index })
    if ('unchanged' in found) return read
    return 'changes' in found ? applyDelta(read, found, { keepsBase: true }) : found
  }

  #withNames(rejection: Rejection): Rejection {
    return this.#last
      ? { ...rejection, message: describeRejection(rejection, this.#last) }
      : rejection
  }

  /**
   * Replaces a misleading error on a removed or cloned peer. Depending on the method, its data process
   * reports either that the peer is in no cluster or that it is already in one.
   */
  #rethrow(thrown: unknown): never {
    if (thrown instanceof ShoalError && Object.hasOwn(errorCodes, String(thrown.data?.code))) {
      const { message, why, next, data } = thrown
      const code = faultCodes[data?.fault as Fault] ?? thrown.code
      const named = this.#withNames({ ...data, message } as Rejection)
      throw new ShoalError(code, named.message, { why, next, data })
    }
    const isMembershipError =
      thrown instanceof ShoalError && ['unavailable', 'exists'].includes(thrown.code)
    if (isMembershipError && this.#last?.duplicate)
      throw clonedPeerError(this.#last.duplicate.running)
    throw isMembershipError && this.#last?.removed ? removedPeerError() : thrown
  }

  async #read(generation: number): Promise<ClusterState> {
    const readAtMs = this.#clock.monotonicMs()
    const fetch = this.#fetch()
    this.#fetches.add(fetch)
    try {
      const state = await fetch
      if (generation === this.#generation) this.#cached = { state, readAtMs }
      return state
    } finally {
      this.#fetches.delete(fetch)
      if (generation === this.#generation) this.#reading = undefined
    }
  }

  async #fetch(): Promise<ClusterState> {
    const last = this.#last
    const params = last ? { known: last.tag, is_short: true } : {}
    const found = await this.data.request('state.get', params)
    const state =
      'unchanged' in found ? last! : 'changes' in found ? applyDelta(last!, found) : found
    this.#last = state
    return state
  }
}

function clonedPeerError(running: string): ShoalError {
  const message = `this peer is a clone of the one that is running at ${running}, and was refused`
  return new ShoalError('conflict', message, { next: 'to see how to resolve this: shoal status' })
}

function removedPeerError(): ShoalError {
  return new ShoalError('conflict', 'this peer was removed from the cluster', {
    next: 'to rejoin, run shoal cluster leave, then shoal cluster join with a new token',
  })
}

const errorCodes: Record<Rejection['code'], ErrorCode> = {
  not_found: 'not_found',
  exists: 'exists',
  stale: 'conflict',
  in_use: 'busy',
  invalid: 'bad_request',
  limit: 'conflict',
  attached: 'busy',
  not_attached: 'conflict',
  head_held: 'busy',
  token_used: 'refused',
  token_expired: 'refused',
  level: 'unsupported',
  placement: 'conflict',
  served: 'would_lose_data',
  hearing: 'busy',
  behind: 'conflict',
  locked: 'refused',
  lock_too_long: 'refused',
  quota: 'no_space',
  reserved: 'busy',
  unreserved: 'conflict',
}

/** The faults that a service also checks for. Both must report them with the same code. */
const faultCodes: Partial<Record<Fault, ErrorCode>> = {
  converting: 'busy',
  deleting: 'not_found',
  internal: 'internal',
  iscsi_target: 'busy',
  not_recycled: 'not_found',
  protected: 'refused',
  recycled: 'not_found',
  service: 'busy',
}

const rejectionHints: Partial<Record<Rejection['code'], string>> = {
  stale: 'another operation changed it concurrently; check its current state and retry',
  unreserved: 'another operation changed the volume concurrently; retry',
  hearing: 'retry in a few seconds: the cluster stops waiting for disks that do not report',
  head_held: 'wait until the lease of the current holder expires',
  level: levelAdvice,
  behind:
    'upgrade and start these peers, or remove those that are permanently gone: shoal peer remove PEER',
  quota: 'delete volumes, or have an admin replace the token that sets the quota: shoal token list',
  token_used: 'create a new token: shoal cluster token',
  token_expired: 'create a new token: shoal cluster token',
  locked: 'wait until the lock ends, which shoal snapshot list shows; it cannot be overridden',
}

const limitHints: Partial<Record<RejectionSubject, string>> = {
  volume: 'delete volumes, and purge those in the recycle bin: shoal volume list --deleted',
  snapshot:
    'delete snapshots that are no longer needed: shoal snapshot list; those of volumes in the recycle bin count too: shoal volume list --deleted',
  layer:
    'the layers of deleted snapshots must be merged first; see whether that is running: shoal task list',
  name: 'release the names whose old clients have been stopped: shoal export reserved list',
  ancestor: 'make the source volume independent first: shoal volume flatten VOLUME',
}

const faultHints: Partial<Record<Fault, string>> = {
  internal: 'report this bug, with the archive of: shoal support-bundle',
  scheme: 'move the volumes to another policy instead: shoal volume set VOLUME --policy POLICY',
  layered: 'first delete the snapshots of the volume, and flatten it if it is a clone',
  protected: 'end the protection first: shoal volume set VOLUME --no-protect',
  service:
    'find it with shoal share list or shoal export list, and delete it there first; for a rollback or a mirror, set --disable is enough',
  iscsi_target:
    'for a rollback or a mirror, it is enough to disable it: shoal export set VOLUME --disable',
  nqn_restricted:
    'use --chap instead of --network; or create one host for its iSCSI names, and another one for its NQN',
  recycled: 'it has just been deleted: shoal volume list --deleted',
  not_recycled: 'it has just been restored: shoal volume list',
  restricted: 'use a member or a trusted client for this: shoal peer list',
  trusted: 'only a peer that joined with the token of shoal cluster token --restricted has grants',
  read_only_grant:
    'attach it with --read-only, or on a member: shoal peer set PEER --grant --volume VOLUME',
  held: 'adopt a newer state or finish the recovery, as shoal status describes',
  converting:
    'the change of policy or key must finish first; see whether it is running: shoal task list',
}

/** Converts a rejected command into an error with a next step. `data` holds the rejection. */
export function rejectionError(rejection: Rejection): ShoalError {
  const ofFault = rejection.code === 'invalid' ? faultCodes[rejection.fault] : undefined
  const code = ofFault ?? errorCodes[rejection.code] ?? 'conflict'
  return new ShoalError(code, rejection.message, {
    why: 'the cluster rejected the command; nothing was changed',
    next: hintOf(rejection) ?? null,
    data: { ...rejection },
  })
}

function hintOf(rejection: Rejection): string | undefined {
  if (rejection.code === 'served') return servedHint(rejection.disk)
  if (rejection.code === 'reserved') return reservedHint(rejection)
  if (rejection.code === 'invalid') return faultHints[rejection.fault]
  return rejection.code === 'limit' ? limitHints[rejection.what] : rejectionHints[rejection.code]
}

function reservedHint({ what, name, by, by_name }: Rejection & { code: 'reserved' }): string {
  if (by === 'restore')
    return `wait for the restore (shoal backup status); complete one on demand with: shoal backup restore ${name.split('@')[0]} --resume; or, if no client has used the volume, abandon it: shoal backup cancel ${name.split('@')[0]}`
  if (by === 'mirror' && what === 'volume')
    return `use a clone of one of its snapshots, or see what the mirror allows: shoal mirror list ${by_name}`
  if (by === 'mirror') return 'it is the base of the next transfer, and is released after that one'
  if (what === 'snapshot')
    return 'it is the base of the next backup, and is released after that one, or when its schedule is removed: shoal schedule list'
  return 'remove its schedules, and wait for its backups and restores: shoal backup status'
}

function servedHint(disk: number): string {
  return (
    'if that peer has only just failed, retry in a few seconds; if only the disk has failed permanently: ' +
    `shoal disk undrain ${disk} makes its peer check it again, or stop Shoal on that peer`
  )
}
