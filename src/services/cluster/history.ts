// Writes and reads the history of requests, which is part of the cluster state. It owns the reports
// that the cluster has not accepted yet, and sends them in batches until it has. The API's audit
// hooks, the expiry of the recycle bin and mirrors that yield write; `shoal history` reads.
import type { Clock } from '../../common/clock.ts'
import { type ShoalError, toShoalError } from '../../common/errors.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import type { Random } from '../../common/random.ts'
import { redact } from '../../common/text/redact.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { RequestOutcome, RequestReport } from '../../data/command.ts'
import type { HistoryEntry } from '../../data/protocol.ts'

/** An API request that is recorded in the history, without its outcome. */
export interface AuditedRequest extends Omit<RequestReport, 'peer' | 'outcome' | 'error'> {
  /** The prefix to which the caller's token is limited, if any. */
  prefix?: string | null
  /** The ID of the project of that prefix. */
  project?: number | undefined
}

/** An entry of `shoal history`. */
export interface HistoryView extends Omit<RequestReport, 'key' | 'origin' | 'error' | 'account'> {
  id: number
  time: string
  origin: string | null
  error: string | null
}

/** Selects the newest `limit` entries that meet all given conditions. */
export interface HistoryQuery {
  limit: number
  /** An upper bound for the ID, exclusive. */
  before?: number
  since_ms?: number
  outcome?: RequestOutcome
  /** Text that the actor, origin, peer, operation, input or error contains. */
  match?: string
  /** Selects the requests of the tokens that are limited to this prefix, or to a longer one. */
  prefix?: string | null
  /** With a `prefix`, the ID of the project in which those tokens must have been. */
  project?: number | undefined
}

/** The longest text in a history entry that the cluster state accepts, in bytes. */
const textBytesMax = 255
/** The largest input of a history entry that the cluster state accepts, in bytes. */
const inputBytesMax = 65_536
/**
 * The most bytes of input that the entry of a refusal keeps, so that a few large ones do not
 * displace the others.
 */
const refusalBytesMax = 4_096
/**
 * Matches the prefix of a token and the ID of its project at the start of a history entry's input. A
 * report has no field for those, so they precede the input, which is otherwise JSON.
 */
const prefixMark = /^in ([^\s#]+)(?:#(\d+))?: /
const batchReportsMax = 64
/**
 * The pause between two batches of entries, which bounds the load that a flood of requests puts on
 * the voters.
 */
const batchGapMs = 100
const retryMs = 2_000
/**
 * The most unsent history reports of each kind. Beyond this, the account with the most of them
 * loses its newest, which only the daemon's log then has.
 */
const unsentMax = 2_048
/** How long a reader or a stopping daemon waits for the unsent reports. */
const flushMs = 1_000
/**
 * The codes of errors that have an HTTP status of 500 or more, but are raised before anything is
 * changed.
 */
const harmlessCodes: ReadonlySet<string> = new Set(['no_space', 'unsupported'])

/** The service that records API requests in the cluster's history, and lists them. */
export class History {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #random: Random
  readonly #peerName: string
  #unsent: RequestReport[] = []
  /** The batch that is being sent. A retry keeps its ID, so that it is recorded once. */
  #batch: { reports: RequestReport[]; proposal_id: string } | undefined
  #sending: Promise<void> | undefined
  readonly #loop: Loop

  constructor(
    cluster: ClusterPort,
    init: { clock: Clock; loops: Loops; random: Random; peerName: string },
  ) {
    this.#cluster = cluster
    this.#clock = init.clock
    this.#random = init.random
    this.#peerName = init.peerName
    this.#loop = init.loops.create({
      task: 'record the history',
      pass: () => this.#send().then(() => (this.#hasUnsent() ? 0 : Infinity)),
      retryMs,
      gapMs: hasFailed => (hasFailed ? retryMs : batchGapMs),
    })
  }

  /** Gives a request the key that links its reports. */
  identify(request: Omit<AuditedRequest, 'key'>): AuditedRequest {
    return { ...request, key: Number.parseInt(this.#random.hex(6), 16) }
  }

  /**
   * Commits the report that a request starts. It then leaves a trace even if this peer crashes.
   * @throws ShoalError if the cluster cannot commit it.
   */
  async begin(request: AuditedRequest): Promise<void> {
    const requests = [this.#reportOf(request, 'started', '')]
    await this.#cluster.change(() => ({ type: 'record_requests', requests }))
  }

  /** Reports the outcome of a request in the background, as soon as the cluster has a quorum. */
  finish(request: AuditedRequest, outcome: RequestOutcome, error = ''): void {
    const isSameKind = (report: RequestReport) =>
      (report.outcome === 'refused') === (outcome === 'refused')
    this.#unsent.push(this.#reportOf(request, outcome, error))
    const sameKind = this.#unsent.filter(isSameKind)
    if (sameKind.length > unsentMax)
      this.#unsent.splice(this.#unsent.indexOf(newestOfLargestAccount(sameKind)), 1)
    this.#loop.wake()
  }

  /** Runs the `change` that a request asks for, and reports its outcome as `finish` does. */
  async recordOutcome<T>(request: AuditedRequest, change: () => Promise<T>): Promise<T> {
    try {
      const result = await change()
      this.finish(request, 'done')
      return result
    } catch (thrown) {
      const error = toShoalError(thrown)
      const mayHaveChanged = error.status >= 500 && !harmlessCodes.has(error.code)
      this.finish(request, mayHaveChanged ? 'failed' : 'refused', describeError(error))
      throw thrown
    }
  }

  /** Returns the selected entries, oldest first. */
  async list(query: HistoryQuery): Promise<HistoryView[]> {
    await Promise.all([this.#flush(), this.#cluster.tryCatchUp()])
    const found: HistoryEntry[] = []
    let before = query.before ?? Number.MAX_SAFE_INTEGER
    while (found.length < query.limit) {
      const page = await this.#cluster.data.request('history.list', { before })
      if (page.length === 0) break
      found.push(...page.filter(entry => isSelected(entry, query)))
      before = page.at(-1)!.id
    }
    return found.slice(0, query.limit).reverse().map(viewOf)
  }

  /** Makes a last attempt to send the unsent reports. */
  async close(): Promise<void> {
    await this.#flush()
    this.#loop.stop()
  }

  #reportOf(request: AuditedRequest, outcome: RequestOutcome, error: string): RequestReport {
    const bytesMax = outcome === 'refused' ? refusalBytesMax : inputBytesMax
    const { prefix, project, input } = request
    const marked = prefix ? `in ${prefix}${project ? `#${project}` : ''}: ${input}` : input
    return {
      key: request.key,
      peer: printable(this.#peerName, textBytesMax),
      actor: printable(request.actor, textBytesMax),
      origin: printable(request.origin, textBytesMax),
      operation: printable(request.operation, textBytesMax),
      input: printable(marked, bytesMax),
      outcome,
      error: printable(error, refusalBytesMax),
      ...(request.account && { account: request.account }),
    }
  }

  #hasUnsent(): boolean {
    return this.#batch !== undefined || this.#unsent.length > 0
  }

  #flush(): Promise<void> {
    const endMs = this.#clock.monotonicMs() + flushMs
    const sendAll = async () => {
      while (this.#hasUnsent() && this.#clock.monotonicMs() < endMs) await this.#send()
    }
    return new Promise(resolve => {
      const cancel = this.#clock.after(flushMs, resolve)
      // The loop repeats a batch that has failed, and reports it.
      void sendAll()
        .then(resolve, () => resolve())
        .finally(cancel)
    })
  }

  /** Sends one batch, unless one is in flight. */
  #send(): Promise<void> {
    this.#sending ??= this.#proposeBatch().finally(() => {
      this.#sending = undefined
    })
    return this.#sending
  }

  async #proposeBatch(): Promise<void> {
    if (!this.#hasUnsent()) return
    this.#batch ??= {
      reports: this.#unsent.splice(0, batchReportsMax),
      proposal_id: this.#random.hex(16),
    }
    const { reports, proposal_id } = this.#batch
    const command = { type: 'record_requests', requests: reports } as const
    await this.#cluster.data.request('propose', { command, proposal_id })
    this.#batch = undefined
  }
}

/** Returns the text with which the history records an error. */
export function describeError({ code, message }: ShoalError): string {
  return redact(`${code}: ${message}`)
}

function newestOfLargestAccount(reports: RequestReport[]): RequestReport {
  const accounts = Map.groupBy(reports, report => report.account ?? report.actor)
  const largest = [...accounts.values()].reduce((a, b) => (b.length > a.length ? b : a))
  return largest.at(-1)!
}

/** Escapes all but printable ASCII as JSON does, and marks a text that exceeds `bytesMax`. */
function printable(text: string, bytesMax: number): string {
  const escapeUnit = (unit: string) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`
  const escaped = text.slice(0, bytesMax + 1).replace(/[^ -~]/g, escapeUnit)
  const mark = ` [cut from ${text.length} characters]`
  return escaped.length <= bytesMax ? escaped : escaped.slice(0, bytesMax - mark.length) + mark
}

function isSelected({ time_ms, request }: HistoryEntry, query: HistoryQuery): boolean {
  const { actor, origin, peer, operation, input, error, outcome } = request
  const { match = '', since_ms = 0, prefix, project } = query
  const [, marked, projectId] = prefixMark.exec(input) ?? []
  if (prefix && !(marked?.startsWith(prefix) && projectId === project?.toString())) return false
  const isMatch = [actor, origin, peer, operation, input, error].some(one => one.includes(match))
  return isMatch && time_ms >= since_ms && (query.outcome ?? outcome) === outcome
}

function viewOf({ id, time_ms, request }: HistoryEntry): HistoryView {
  const { key: _, account: _account, origin, error, ...rest } = request
  const time = new Date(time_ms).toISOString()
  return {
    id,
    time,
    ...rest,
    input: rest.input.replace(prefixMark, ''),
    origin: origin || null,
    error: error || null,
  }
}
