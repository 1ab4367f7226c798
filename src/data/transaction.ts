// The one way to change the cluster state (docs/internals/cluster-state.md). A transaction is a function
// that reads the state and returns what to write. Its writes are committed only if nothing that it has read
// has changed, and otherwise it runs again. `ClusterPort.change` is its entry.
import { AsyncLocalStorage } from 'node:async_hooks'
import { isDeepStrictEqual } from 'node:util'
import { Backoff } from '../common/backoff.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { invariant } from '../common/invariant.ts'
import { mutant } from '../common/mutants.ts'
import type { Random } from '../common/random.ts'
import { awaitsChange, differs, noteChange, readOverwritten } from './change-watch.ts'
import type { Applied, Command, DocumentWrite, ReadGuard } from './command.ts'
import { changesDocument } from './documents.ts'
import { hasTransactions } from './level.ts'
import { Reads } from './read-tracking.ts'
import type { ClusterState } from './state.ts'

/** The ID by which a write refers to each object that an earlier write of its transaction has created. */
export const createdId = 0

/** A command, or a write of one document. */
export type Write = Command | DocumentWrite
/** What a transaction writes, in order: all of it or nothing. */
export type Writes = Write | readonly Write[]

/** What a transaction has done. */
export interface Commit {
  /** The state that was read. Whatever a reply reads cannot cause a conflict. */
  before: ClusterState
  /** The state that was read, with only this transaction's changes. */
  state: ClusterState
  /** The result of the write that has created an object, if any. Null if there was nothing to write. */
  applied: Applied | null
  /** The log index of the commit, or of the state that was read. */
  index: number
}

/** The writes of a transaction, with the function that makes its result. */
export interface Decision<T> {
  writes: Writes
  reply: (commit: Commit) => T | Promise<T>
}

/** What a transaction returns if its function returns `R`. */
export type ResultOf<R> = R extends Decision<infer T> ? T : Applied | null

/** Reads and decides. It may run several times, so it must have no other effect. */
export type Decide<T> = (state: ClusterState) => T | Promise<T>

/**
 * Checks commands against the rules that the state machine does not know, and returns the further commands
 * that those rules require.
 * @throws ShoalError
 */
export type Admission = (
  state: () => Promise<ClusterState>,
  commands: Command[],
) => Promise<Command[]>

/** What a transaction needs of its `ClusterPort`. */
export interface Ledger {
  random: Random
  admission: Admission | undefined
  state(): Promise<ClusterState>
  catchUp(): Promise<void>
  /** Proposes a command. @throws ShoalError if it is rejected. */
  propose(command: Command): Promise<{ applied: Applied; index: number }>
  /** Returns `read` with the changes of the log entry `index`. */
  stateAfter(read: ClusterState, index: number): Promise<ClusterState>
}

/** In each round, one of the transactions that conflict succeeds. */
const attemptsMax = 64
const backoff = new Backoff(4, 500)

/** The commands that name the state which they expect, and that the leader must see singly. */
const selfGuarded = new Set<Command['type']>([
  'pg_promote',
  'pg_remove',
  'record_requests',
  'set_cluster_level',
  'set_pg_table',
  'set_tie_breaker',
  'step_time',
])

/** One run of a transaction's function. */
interface Attempt {
  ledger: Ledger
  read: { plain: ClusterState; reads: Reads } | undefined
  /** Timers that the function has set inherit its context. */
  isOver: boolean
}

const running = new AsyncLocalStorage<Attempt>()

/** A check that the next commit of an operation repeats. */
interface Condition {
  ledger: Ledger
  check: Decide<unknown>
  writes?: Decide<Write>
  /** Whether every commit repeats the check, and not only the next one. */
  isLasting?: boolean
  isPending: boolean
}

const conditions = new AsyncLocalStorage<readonly Condition[]>()

/** Runs `check` and then `work`, whose transactions repeat the check until one of them has committed. */
export async function withCondition<C, T>(
  ledger: Ledger,
  check: Decide<C>,
  work: (checked: C) => Promise<T>,
  options: Pick<Condition, 'writes' | 'isLasting'> = {},
): Promise<T> {
  const checked = await check(await ledger.state())
  const condition = { ledger, check, ...options, isPending: true }
  try {
    return await conditions.run([...(conditions.getStore() ?? []), condition], () => work(checked))
  } finally {
    condition.isPending = false
  }
}

/** Runs transactions that only prepare the change of an operation, and leave its conditions to that. */
export function asPreparation<T>(work: () => Promise<T>): Promise<T> {
  return conditions.run([], work)
}

function pendingConditions(ledger: Ledger): Condition[] {
  return (conditions.getStore() ?? []).filter(one => one.ledger === ledger && one.isPending)
}

/** Returns the state as the running transaction of `ledger` sees it, or undefined outside of one. */
export function transactionState(ledger: Ledger): Promise<ClusterState> | undefined {
  const attempt = running.getStore()
  return attempt?.ledger === ledger && !attempt.isOver ? stateOf(attempt) : undefined
}

async function stateOf(attempt: Attempt): Promise<ClusterState> {
  const plain = attempt.read?.plain ?? (await attempt.ledger.state())
  attempt.read ??= { plain, reads: new Reads(plain) }
  return attempt.read.reads.state
}

/**
 * Runs a transaction. Returns its reply, or without one what was applied.
 * @throws Whatever `decide` or the admission throws; ShoalError if the cluster rejects the writes.
 */
export async function runTransaction(
  ledger: Ledger,
  decide: Decide<Writes | Decision<unknown>>,
): Promise<unknown> {
  invariant(!transactionState(ledger), 'a transaction changes nothing but by its writes')
  let rejected: { commands: Command[]; error: unknown } | undefined
  for (let count = 1; count <= attemptsMax; count++) {
    const attempt: Attempt = { ledger, read: undefined, isOver: false }
    // A refusal and an empty result are not committed, so only a barrier shows that they are current.
    const isOutdated = async () => {
      if (count > 1 || !attempt.read) return false
      await ledger.catchUp()
      return (await ledger.state()).index !== attempt.read.plain.index
    }
    const plan = await running
      .run(attempt, () => planOf(attempt, decide))
      .catch(async thrown => {
        if (!(thrown instanceof ShoalError) || !(await isOutdated().catch(() => false)))
          throw thrown
      })
    if (!plan) continue
    const { commands, reply } = plan
    if (commands.length === 0) {
      if (await isOutdated()) continue
      if (!reply) return null
      const state = attempt.read!.plain
      return reply({ before: state, state, applied: null, index: state.index })
    }
    const guard = guardOf(attempt, commands, reply !== undefined)
    if (rejected && isDeepStrictEqual(commands, rejected.commands)) throw rejected.error
    const done = await commit(ledger, commands, guard).catch(error => {
      if (!(error instanceof ShoalError) || error.data?.code !== 'stale') throw error
      // A command has found another version than it names. A newer state may lead to another command.
      if (error.data.what !== 'transaction') rejected = { commands, error }
    })
    if (done && !selfGuarded.has(commands[0]!.type))
      for (const condition of pendingConditions(ledger))
        condition.isPending = condition.isLasting === true
    if (done) return resultOf(attempt, { ...done, isGuarded: guard !== undefined }, reply)
    if (count > 1) await sleep(ledger.random.fraction() * backoff.delayMs(count - 1))
    await ledger.catchUp()
  }
  throw new ShoalError('conflict', 'other operations kept changing what this one depends on', {
    why: 'nothing was changed',
    next: 'retry',
  })
}

/** Makes the result of a committed transaction, and notes whether it has changed anything. */
async function resultOf(
  { ledger, read }: Attempt,
  { applied, index, isGuarded }: { applied: Applied; index: number; isGuarded: boolean },
  reply: Decision<unknown>['reply'] | undefined,
): Promise<unknown> {
  if (!reply && !awaitsChange()) return applied
  if (!reply) {
    // Without a guard, the effect of this commit cannot be told from that of others.
    const after = isGuarded && (await ledger.stateAfter(read!.plain, index).catch(() => null))
    if (!after || differs(read!.plain, after)) noteChange()
    return applied
  }
  const [before, state] = [read!.plain, await ledger.stateAfter(read!.plain, index)]
  if (awaitsChange() && differs(before, state)) noteChange()
  return reply({ before, state, applied, index })
}

async function planOf(attempt: Attempt, decide: Decide<Writes | Decision<unknown>>) {
  try {
    for (const { check } of pendingConditions(attempt.ledger)) await check(await stateOf(attempt))
    const decided = await decide(await stateOf(attempt))
    const { writes, reply } = 'reply' in decided ? decided : { writes: decided, reply: undefined }
    const all = [writes].flat()
    const { read } = attempt
    const isIdle = read && all.every(one => !('type' in one) && !changesDocument(read.plain, one))
    const commands = isIdle ? [] : commandsOf(all)
    // The leader must see some commands singly, so the next commit takes these writes.
    const takesMore = commands.length > 0 && !selfGuarded.has(commands[0]!.type)
    for (const { writes } of takesMore ? pendingConditions(attempt.ledger) : [])
      if (writes) commands.push(...commandsOf([await writes(await stateOf(attempt))]))
    if (read && awaitsChange()) readOverwritten(read.reads.state, commands)
    const required = await attempt.ledger.admission?.(() => stateOf(attempt), commands)
    return { commands: [...commands, ...(required ?? [])], reply }
  } finally {
    attempt.isOver = true
  }
}

/** Joins neighbouring writes of documents into one command, and unpacks batches, which cannot be nested. */
function commandsOf(writes: Write[]): Command[] {
  const commands: Command[] = []
  let documents: DocumentWrite[] | undefined
  for (const write of writes) {
    if ('type' in write) {
      commands.push(...(write.type === 'batch' ? write.commands : [write]))
      documents = undefined
    } else if (documents) documents.push(write)
    else {
      documents = [write]
      commands.push({ type: 'write_documents', writes: documents })
    }
  }
  return commands
}

/** Returns what makes a commit depend on its reads, unless it needs or can have no such guard. */
function guardOf({ read }: Attempt, commands: Command[], hasReply: boolean): ReadGuard | undefined {
  if (!read || selfGuarded.has(commands[0]!.type) || !hasTransactions(read.plain)) return undefined
  const { incarnation, index } = read.plain
  const reads = read.reads.names()
  if (reads.length === 0 && !hasReply) return undefined
  const has_reply = hasReply || awaitsChange()
  if (mutant('ReadsForgotten')) reads.length = 0
  return { incarnation, index, reads, has_reply }
}

async function commit(ledger: Ledger, commands: Command[], guard: ReadGuard | undefined) {
  const [first, ...others] = commands as [Command, ...Command[]]
  const isAlone = others.length === 0
  if (isAlone && !guard) return ledger.propose(first)
  const batch: Command = { type: 'batch', commands, ...(guard && { guard }) }
  return ledger.propose(batch).catch(async thrown => {
    const fault = thrown instanceof ShoalError && thrown.data?.fault
    // A restricted client may propose no batch. The leader checks each of its commands instead.
    if (fault === 'restricted' && isAlone) return ledger.propose(first)
    if (fault !== 'unsupported' || hasTransactions(await ledger.state())) throw thrown
    // A level that only opens takes few kinds of commands in a batch, and must still remove a lost peer.
    let done = await ledger.propose(first)
    for (const command of others) done = await ledger.propose(command)
    return done
  })
}

/** Returns the IDs of the volumes or the policy that a transaction has created. */
export function createdIds(applied: Applied | null): number[] {
  if (applied?.type === 'volumes') return applied.volumes
  if (applied?.type === 'volume') return [applied.volume]
  if (applied?.type === 'policy') return [applied.policy]
  throw new ShoalError('internal', 'the new object has no ID')
}
