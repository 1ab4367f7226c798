// The error type of the control plane and its representation in the API. Every error has a stable
// code, which determines the exit code and HTTP status, and a message. It may also have a cause
// (`why`) and a suggested action (`next`).

import { type ExitCode, exitCode } from './exit-code.ts'
import { printable } from './text/printable.ts'
import { withPlainTlsErrors } from './text/tls-errors.ts'

interface Kind {
  exit: ExitCode
  status: number
}

/** The process exit code and HTTP status of each error code. */
export const errorKinds = {
  usage: { exit: exitCode.usage, status: 400 },
  bad_request: { exit: exitCode.usage, status: 400 },
  confirmation_required: { exit: exitCode.usage, status: 400 },
  config_invalid: { exit: exitCode.usage, status: 500 },
  not_found: { exit: exitCode.notFound, status: 404 },
  too_large: { exit: exitCode.usage, status: 413 },
  unauthorized: { exit: exitCode.denied, status: 401 },
  rate_limited: { exit: exitCode.denied, status: 429 },
  denied: { exit: exitCode.denied, status: 403 },
  refused: { exit: exitCode.conflict, status: 409 },
  exists: { exit: exitCode.conflict, status: 409 },
  conflict: { exit: exitCode.conflict, status: 409 },
  busy: { exit: exitCode.conflict, status: 409 },
  no_cluster: { exit: exitCode.conflict, status: 409 },
  would_lose_data: { exit: exitCode.wouldLose, status: 409 },
  unreachable: { exit: exitCode.unreachable, status: 503 },
  unavailable: { exit: exitCode.unreachable, status: 503 },
  not_leader: { exit: exitCode.unreachable, status: 503 },
  timeout: { exit: exitCode.timeout, status: 504 },
  no_space: { exit: exitCode.failed, status: 507 },
  unsupported: { exit: exitCode.failed, status: 501 },
  io: { exit: exitCode.failed, status: 500 },
  internal: { exit: exitCode.failed, status: 500 },
} as const satisfies Record<string, Kind>

/** A stable, machine-readable error code. */
export type ErrorCode = keyof typeof errorKinds

/** The optional parts of an error. */
export interface ErrorParts {
  /** The cause. */
  why?: string | null
  /** The command or action that resolves the error. */
  next?: string | null
  /** Details for programs, such as the peer that holds a volume. */
  data?: Record<string, unknown> | null
}

/**
 * The `data` of an error whose next step is to repeat the request, after checking or correcting
 * something. A job replaces that advice, because it retries by itself.
 */
export const repeatAdvised = { repeat_advised: true } as const

/** An error as the API sends it (application/problem+json) and as `--json` prints it. */
export interface Problem {
  code: ErrorCode
  message: string
  why: string | null
  hint: string | null
  status: number
  data: Record<string, unknown> | null
}

/** Errors repeat the input that they refuse, which may be of any length. These bound a text, and one word. */
const textLengthMax = 8_192
const wordLengthMax = 512

function cutMiddle(text: string, lengthMax: number): string {
  if (text.length <= lengthMax) return text
  return `${text.slice(0, lengthMax / 2)}...${text.slice(3 - lengthMax / 2)}`.toWellFormed()
}

function abridge(text: string): string {
  if (text.length <= wordLengthMax) return text
  return cutMiddle(
    text.replace(/\S+/g, word => cutMiddle(word, wordLengthMax)),
    textLengthMax,
  )
}

/** An error that is meant to be shown to the operator. */
export class ShoalError extends Error {
  readonly code: ErrorCode
  readonly why: string | null
  readonly next: string | null
  readonly data: Record<string, unknown> | null

  constructor(code: ErrorCode, message: string, parts: ErrorParts = {}) {
    super(withPlainTlsErrors(abridge(message)))
    this.name = 'ShoalError'
    this.code = code
    this.why = parts.why ? withPlainTlsErrors(abridge(parts.why)) : (parts.why ?? null)
    this.next = parts.next ? cutMiddle(parts.next, textLengthMax) : (parts.next ?? null)
    this.data = parts.data ?? null
  }

  get exit(): ExitCode {
    return errorKinds[this.code].exit
  }

  get status(): number {
    return errorKinds[this.code].status
  }
}

/** Returns true if `code` is an error code that this version knows. */
export function isErrorCode(code: unknown): code is ErrorCode {
  return typeof code === 'string' && Object.hasOwn(errorKinds, code)
}

/**
 * The functions that receive every exception that becomes an `internal` error, even if the caller
 * then only records a message. The simulator adds one. This is no diagnostics channel, because the
 * web console loads this module too.
 */
export const bugObservers = new Set<(thrown: unknown) => void>()

/**
 * Converts any thrown value to a `ShoalError`. A failed system call is described by its operation
 * and object; other exceptions become `internal`.
 */
export function toShoalError(thrown: unknown): ShoalError {
  if (thrown instanceof ShoalError) return thrown
  if (isSystemError(thrown)) return fromSystemError(thrown)
  for (const observer of bugObservers) observer(thrown)
  const message = thrown instanceof Error ? thrown.message : String(thrown)
  return new ShoalError('internal', message || 'unknown error', {
    why: 'this is a bug in Shoal',
    next: 'check the daemon log and report the bug',
  })
}

/** The codes of the errors that end when the cluster and the data process answer again. */
export const outageCodes: ErrorCode[] = ['unavailable', 'unreachable', 'not_leader', 'timeout']

/** Whether `thrown` only means that the cluster, its leader or the data process does not answer. */
export function isOutage(thrown: unknown): boolean {
  return thrown instanceof ShoalError && outageCodes.includes(thrown.code)
}

type SystemError = Error & { errno: number; syscall: string; path?: string; address?: string }

function isSystemError(thrown: unknown): thrown is SystemError {
  return thrown instanceof Error && 'syscall' in thrown && 'errno' in thrown
}

function fromSystemError({ errno, syscall, path, address, message }: SystemError): ShoalError {
  // This is not an import, because the web console loads this module too.
  const { getSystemErrorMap } = process.getBuiltinModule('node:util')
  const [name = '', why = message] = getSystemErrorMap().get(errno) ?? []
  const object = path ?? address
  const what = `${syscall.split(' ')[0]}${object === undefined ? '' : ` of ${object}`} failed: ${why}`
  if (['ENOSPC', 'EDQUOT'].includes(name))
    return new ShoalError('no_space', what, { next: 'free space on that file system, then retry' })
  if (['EACCES', 'EPERM', 'EROFS'].includes(name))
    return new ShoalError('io', what, { next: 'check its permissions and mount options' })
  if (['ENOENT', 'ENOTDIR', 'EISDIR'].includes(name))
    return new ShoalError('io', what, { next: 'check the path' })
  return new ShoalError('io', what)
}

/** Converts an error to its API representation, in which `next` is named `hint`. */
export function toProblem(error: ShoalError): Problem {
  const { code, message, why, next, status, data } = error
  return { code, message, why, hint: next, status, data }
}

/** Reverses `toProblem`. An unknown code, as from a newer daemon, becomes `internal`. */
export function fromProblem(problem: Problem): ShoalError {
  const code = isErrorCode(problem.code) ? problem.code : 'internal'
  const { why, hint, data } = problem
  return new ShoalError(code, problem.message, { why, next: hint, data })
}

/** Formats an error for stderr: an `error:` line, then `why:` and `next:` lines if present. */
export function describe(error: ShoalError): string {
  const lines = [`error: ${error.message}`]
  if (error.why) lines.push(`why:   ${error.why}`)
  if (error.next) lines.push(`next:  ${error.next}`)
  return printable(lines.join('\n'))
}
