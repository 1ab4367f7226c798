// Sets the tie-breaker of two voters, rehearses it, and performs the claims that the data process requests
// (docs/internals/tie-breaker.md). Only the data process decides whether this peer continues alone.
import { ShoalError, toShoalError } from '../../common/errors.ts'
import type { Loops } from '../../common/loop.ts'
import type { PeerPaths } from '../../common/paths.ts'
import { systemRandom } from '../../common/random.ts'
import type { DataEvent } from '../../data/protocol.ts'
import { type ClusterState, peerName, type TieBreakerRecord } from '../../data/state.ts'
import {
  type ClaimOutcome,
  isHolder,
  otherMembers,
  type Storage,
  storageOf,
  type TieBreakerCheck,
  tieBreakerChecks,
} from '../../state/documents/tie-break.ts'
import { DirectoryBucket } from '../buckets/bucket.ts'
import { credentialsOf, type NewPlace, parsePlace } from '../buckets/places.ts'
import type { S3Access } from '../buckets/s3/s3.ts'
import type { SiteContext } from '../protection/jobs/job.ts'
import { Answers } from './answers.ts'
import { ClaimAttempts } from './claim-attempts.ts'
import { recordDivergence } from './divergence.ts'
import { NotExclusive, TieBreakRecords } from './records.ts'

const checkIntervalMs = 60_000
const recheckMs = 2_000
const progressGapMs = 500
/**
 * How long a failure must last before it is reported. A new voter, for example, receives the key
 * for the credentials late.
 */
const reportAfterMs = 10_000
/**
 * The time after which an operation on the tie-breaker counts as failed, although it may still
 * succeed.
 */
const answerTimeoutMs = 10_000

/** The data of the event `claim.wanted`. */
type WantedClaim = Extract<DataEvent, { event: 'claim.wanted' }>['data']

/** The tie-breaker service. The constructor performs no I/O. */
export class TieBreaker {
  readonly #context: Pick<SiteContext, 'cluster' | 'secrets' | 'clock' | 'selfId'>
  readonly #claims = new ClaimAttempts()
  readonly #answers: Answers
  /** The storage that this peer has found not to be exclusive, until the state records that. */
  #unsafe: TieBreakerCheck | undefined
  #opened: { id: string; records: TieBreakRecords } | undefined
  /**
   * The check of the tie-breaker that is running, if any. No second one starts, so a storage that
   * hangs holds at most one.
   */
  #checking: Promise<number | null> | undefined
  #lastCheck = { subject: '', error: null as string | null, dueMs: 0 }
  #failingSinceMs: number | undefined
  #recordedProgress = ''

  /**
   * Creates this peer's client of the tie-breaker. `answersFile` is the path of this peer's
   * `tie-break.json`.
   */
  constructor(
    context: Pick<SiteContext, 'cluster' | 'secrets' | 'clock' | 'selfId'>,
    { tieBreakFile, reserve }: Pick<PeerPaths, 'tieBreakFile' | 'reserve'>,
  ) {
    this.#context = context
    this.#answers = new Answers(tieBreakFile, reserve)
  }

  get lastClaim(): ClaimOutcome | undefined {
    return this.#claims.outcome
  }

  /**
   * Tests a storage, and makes it the tie-breaker. The `url` may also be `operator` or `none`.
   * @throws ShoalError `usage`; `refused` if the storage is unsuitable; the errors of the bucket.
   */
  async set(wanted: NewPlace): Promise<void> {
    const { secrets } = this.#context
    if (wanted.url === 'none') return this.#commit(null)
    if (wanted.url === 'operator') return this.#commit({ type: 'operator' })
    const { place, access } = placeOf(wanted)
    // The leader keeps the credentials of a storage that it knows, so each attempt needs another ID.
    const save = async (sealed: string) => {
      const storage: Storage = { type: 'storage', id: systemRandom.hex(8), place, sealed }
      await (await this.#connect(storage, access)).prepare()
      await this.#commit(storage)
    }
    await (access === null ? save('') : secrets.store(access, save))
  }

  async #commit(breaker: TieBreakerRecord | null): Promise<void> {
    const { cluster } = this.#context
    const expected = (await cluster.state(0)).tie_break?.generation.number ?? 0
    await cluster.compareAndSet({ type: 'set_tie_breaker', breaker, expected })
  }

  /**
   * Makes this peer the only voter, and waits until it leads.
   * @throws ShoalError `refused` unless this peer has every change, and the operator is the tie-breaker,
   *   this peer has won at the storage, or it has started as the only voter.
   */
  async continueAlone(): Promise<void> {
    const { cluster } = this.#context
    await cluster.data.request('cluster.continue_alone', {}).catch(thrown => {
      if (!(thrown instanceof ShoalError && thrown.code === 'conflict')) throw thrown
      throw new ShoalError('refused', 'this peer cannot continue alone', {
        why: thrown.message,
        next: 'if shoal status shows no leader, start the other voter; only if it is permanently lost: shoal cluster recover --help',
      })
    })
    await cluster.catchUp()
  }

  /**
   * Declares that this peer is no old image, and returns its name. It need not have a tie-breaker.
   * @throws ShoalError `refused` if it has seen a newer state of the cluster than its own.
   */
  async vouch(): Promise<string> {
    const { cluster, selfId } = this.#context
    await cluster.data.request('peer.vouch', {}).catch(thrown => {
      if (!(thrown instanceof ShoalError && thrown.code === 'conflict')) throw thrown
      throw new ShoalError('refused', 'the state of this peer is outdated', {
        why: thrown.message,
        next: 'see how to continue: shoal status',
      })
    })
    return peerName(await cluster.state(), selfId())
  }

  /** Handles the event `claim.wanted`, which the data process repeats until it has an answer. */
  async claim(wanted: WantedClaim): Promise<void> {
    const { generation, breaker } = wanted
    const { cluster, clock, selfId } = this.#context
    const self = selfId()
    if (breaker.type !== 'storage' || self === null) return
    const attempt = this.#claims.begin(breaker.place.type, clock.monotonicMs())
    if (!attempt) return
    const run = async () => {
      const winner = await this.#winnerOf(breaker, wanted, self)
      await cluster.data.request('cluster.claimed', { generation, breaker, winner })
      attempt.report({ generation, winner })
    }
    await this.#within(run().finally(attempt.end)).catch(thrown =>
      attempt.report({ generation, error: describe(thrown) }),
    )
  }

  /**
   * Returns the peer that has won the tie-break of `generation`. A peer that was given up in a recovery
   * never wins (rule T12).
   */
  async #winnerOf(storage: Storage, wanted: WantedClaim, self: number): Promise<number> {
    const { generation, log_end } = wanted
    const state = await this.#context.cluster.state()
    const holds = isHolder(state, self) && state.tie_break!.generation.number === generation
    const winner = await (holds
      ? this.#confirmHolder(state, storage, self, log_end)
      : this.#contest(state, storage, generation, self))
    if (winner !== self) return winner
    const recovery = await (await this.#open(storage)).lastRecovery()
    if (!recovery || recovery.incarnation <= state.incarnation) return self
    // This peer may have been restored to a time before its own recovery.
    return recovery.peer === self ? otherMembers(state, self)[0]!.id : recovery.peer
  }

  /**
   * Claims an open generation, and returns its winner. A known loss is final. A known win is confirmed
   * with the storage, because the other peer may have won since this one was restored.
   */
  async #contest(
    state: ClusterState,
    storage: Storage,
    generation: number,
    self: number,
  ): Promise<number> {
    const known = (await this.#answers.of(storage.id)).find(one => one.generation === generation)
    if (known && known.winner !== self) return known.winner
    const unsafe = this.#unsafeCheck(state, storage)
    if (unsafe) throw new ShoalError('refused', unsafe.error!)
    const winner = await (await this.#open(storage)).contest(generation, self)
    await this.#answers.add({ id: storage.id, generation, winner })
    return winner
  }

  /**
   * Answers a peer that has started as the holder of a closed generation. It wins unless the storage knows
   * of a time after the end of its log, and another peer is then named as the winner (rule T11).
   */
  async #confirmHolder(
    state: ClusterState,
    storage: Storage,
    self: number,
    logEnd: number,
  ): Promise<number> {
    const records = await this.#open(storage)
    const end = { peer: self, incarnation: state.incarnation, index: logEnd }
    const isOutdated =
      (await records.hasGenerationAfter(state.index)) || (await records.hasProgressAfter(end))
    return isOutdated ? otherMembers(state, self)[0]!.id : self
  }

  /**
   * Returns a check that has seen two winners on this storage, if any has. That verdict lasts,
   * because such a storage may pass the next check by chance.
   */
  #unsafeCheck(state: ClusterState, { id }: Storage): TieBreakerCheck | undefined {
    const checks = [this.#unsafe, ...tieBreakerChecks.all(state).values()]
    return checks.find(check => check?.id === id && check.is_unsafe)
  }

  /** Starts the periodic checks. */
  start(loops: Loops): void {
    const pass = () => this.#pass()
    loops.create({
      task: 'check the tie-breaker',
      pass,
      retryMs: recheckMs,
      gapMs: 250,
      followsChanges: true,
    })
    loops.create({
      task: 'record the progress of the only voter',
      pass: () => this.#recordProgress(),
      retryMs: recheckMs,
      gapMs: progressGapMs,
      followsChanges: true,
    })
  }

  /**
   * Tells the storage how far this peer has come while it runs alone, so that an older image of it is not
   * confirmed (rule T11). No commit waits for that. Returns the delay of the next pass in ms.
   */
  async #recordProgress(): Promise<number> {
    const { cluster, selfId } = this.#context
    const peer = selfId()
    if (peer === null) return Infinity
    const state = await cluster.state()
    const storage = storageOf(state)
    if (!storage || !isHolder(state, peer) || !state.reachable) return Infinity
    const { incarnation, index } = state
    const progress = `${storage.id} ${incarnation} ${index}`
    if (progress === this.#recordedProgress) return Infinity
    try {
      await (await this.#open(storage)).recordProgress({ peer, incarnation, index })
    } catch {
      // The check of the tie-breaker reports a storage that fails.
      return reportAfterMs
    }
    this.#recordedProgress = progress
    return Infinity
  }

  async #open(storage: Storage): Promise<TieBreakRecords> {
    if (this.#opened?.id === storage.id) return this.#opened.records
    const records = await this.#connect(storage)
    this.#opened = { id: storage.id, records }
    return records
  }

  /**
   * Opens the bucket or directory of the tie-breaker. `given` has the credentials of one that is
   * not recorded yet.
   */
  async #connect(
    { id, place, sealed }: Storage,
    given?: S3Access | null,
  ): Promise<TieBreakRecords> {
    if (place.type === 'directory') return new TieBreakRecords(new DirectoryBucket(place.path), id)
    const access =
      given ?? (await this.#context.secrets.open<S3Access>(sealed, 'shoal cluster tie-breaker'))
    const { S3Bucket } = await import('../buckets/s3/s3.ts')
    return new TieBreakRecords(new S3Bucket(place, access), id)
  }

  async #pass(): Promise<number> {
    const { cluster, clock, selfId } = this.#context
    const self = selfId()
    if (self === null) return Infinity
    const state = await cluster.state()
    if (!state.voters.includes(self)) return Infinity
    const watchMs = await recordDivergence(cluster)
    const storage = storageOf(state)
    if (!storage || state.voters.length > 2) return watchMs
    const subject = `${storage.id} ${state.incarnation} ${state.tie_break!.generation.number}`
    if (subject !== this.#lastCheck.subject || clock.monotonicMs() >= this.#lastCheck.dueMs)
      await this.#check(state, storage, subject)
    const { error, dueMs } = this.#lastCheck
    const unsafe = this.#unsafeCheck(state, storage)
    const check = unsafe ?? { id: storage.id, error }
    const recorded = tieBreakerChecks.get(state, `${self}`)
    const isRecorded = recorded?.id === check.id && recorded.error === check.error
    const isBrief = clock.monotonicMs() - (this.#failingSinceMs ?? -Infinity) < reportAfterMs
    if (!isRecorded && (unsafe || !isBrief) && state.reachable) {
      await cluster.change(current => [
        tieBreakerChecks.write(current, `${self}`, check),
        ...[...tieBreakerChecks.all(current).keys()]
          .filter(id => !current.peers.some(peer => `${peer.id}` === id))
          .map(id => tieBreakerChecks.write(current, id, undefined)),
      ])
    }
    return Math.min(watchMs, dueMs - clock.monotonicMs())
  }

  async #check(state: ClusterState, storage: Storage, subject: string): Promise<void> {
    const { cluster, clock } = this.#context
    const { number, is_open } = state.tie_break!.generation
    // A check of an earlier storage or generation shows nothing about this one.
    if (subject !== this.#lastCheck.subject) {
      this.#checking = undefined
      this.#failingSinceMs = undefined
    }
    const running = this.#checking ?? this.#rehearse(state, storage)
    this.#checking = running
    const release = () => {
      if (this.#checking === running) this.#checking = undefined
    }
    running.then(release, release)
    const { winner, error } = await this.#within(running).then(
      winner => ({ winner, error: null }),
      thrown => ({ winner: null, error: describe(thrown) }),
    )
    // A voter that has crashed during its claim leaves a record with which the other could not win.
    const isSpent = winner !== null && is_open
    this.#failingSinceMs =
      error === null ? undefined : (this.#failingSinceMs ?? clock.monotonicMs())
    const dueMs = clock.monotonicMs() + (error !== null || isSpent ? recheckMs : checkIntervalMs)
    this.#lastCheck = { subject, error, dueMs }
    if (isSpent && state.reachable && (await this.#isStillOpen(number)))
      await cluster.compareAndSet({ type: 'set_tie_breaker', breaker: storage, expected: number })
  }

  /**
   * Records the incarnation and an open generation, repairs the records that this peer has seen, tests a
   * claim, and returns the winner of the generation.
   */
  async #rehearse(state: ClusterState, storage: Storage): Promise<number | null> {
    const { number: generation, is_open } = state.tie_break!.generation
    const records = await this.#open(storage)
    try {
      await records.recordIncarnation(state.incarnation, this.#context.selfId()!)
      if (is_open) await records.recordOpened(generation)
      for (const answer of await this.#answers.of(storage.id))
        if (await records.repair(answer.generation, answer.winner))
          this.#reportRepair(answer.generation)
      await records.rehearse()
    } catch (thrown) {
      if (thrown instanceof NotExclusive)
        this.#unsafe = { id: storage.id, error: describe(thrown), is_unsafe: true }
      throw thrown
    }
    return records.winner(generation)
  }

  /**
   * Records an event in the background, because a voter without a leader cannot record it, and its
   * check must not wait for that.
   */
  #reportRepair(generation: number): void {
    const message = `the tie-breaker had lost the record of generation ${generation}, which was created again`
    const event = { severity: 'warn', code: 'tie_breaker_repaired', message } as const
    this.#context.cluster.recordEvent({ ...event, subject: 'cluster' }).catch(() => undefined)
  }

  async #isStillOpen(number: number): Promise<boolean> {
    const { cluster } = this.#context
    await cluster.catchUp()
    const generation = (await cluster.state()).tie_break?.generation
    return generation?.number === number && generation.is_open
  }

  #within<T>(work: Promise<T>): Promise<T> {
    const late = Promise.withResolvers<never>()
    const error = new ShoalError('unavailable', 'it does not respond')
    const cancel = this.#context.clock.after(answerTimeoutMs, () => late.reject(error))
    return Promise.race([work, late.promise]).finally(cancel)
  }
}

function placeOf(wanted: NewPlace): { place: Storage['place']; access: S3Access | null } {
  if (!/^(s3|file):/.test(wanted.url)) {
    throw new ShoalError('usage', 'invalid tie-breaker', {
      next: 'use s3://BUCKET/PREFIX, file:///DIRECTORY, operator or none',
    })
  }
  const place = parsePlace(wanted)
  return { place, access: credentialsOf(place, wanted) }
}

function describe(thrown: unknown): string {
  const { message, why } = toShoalError(thrown)
  return why ? `${message}: ${why}` : message
}
