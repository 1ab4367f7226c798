// The errors of the CSI driver, and the translation of Shoal's errors into gRPC status codes. The code
// decides whether Kubernetes considers a call final or repeats it.
import { status } from '@grpc/grpc-js'
import { type ErrorCode, ShoalError, toShoalError } from '../../common/errors.ts'

type StatusName = keyof typeof status

/** An error with the status code that the specification prescribes for it. */
export class CsiError extends Error {
  readonly code: status

  constructor(code: StatusName, message: string) {
    super(message)
    this.code = status[code]
  }
}

const statusNames: Partial<Record<ErrorCode, StatusName>> = {
  usage: 'INVALID_ARGUMENT',
  bad_request: 'INVALID_ARGUMENT',
  not_found: 'NOT_FOUND',
  exists: 'ALREADY_EXISTS',
  refused: 'FAILED_PRECONDITION',
  conflict: 'FAILED_PRECONDITION',
  busy: 'FAILED_PRECONDITION',
  unsupported: 'FAILED_PRECONDITION',
  no_space: 'RESOURCE_EXHAUSTED',
  unauthorized: 'UNAUTHENTICATED',
  denied: 'PERMISSION_DENIED',
  no_cluster: 'UNAVAILABLE',
  rate_limited: 'UNAVAILABLE',
  unreachable: 'UNAVAILABLE',
  unavailable: 'UNAVAILABLE',
  not_leader: 'UNAVAILABLE',
  timeout: 'DEADLINE_EXCEEDED',
}

/** Converts any thrown value. The message ends up in an event of the claim or the pod. */
export function toCsiError(thrown: unknown): CsiError {
  if (thrown instanceof CsiError) return thrown
  const { code, message, why, next } = toShoalError(thrown)
  const text = [message, why, next && `next: ${next}`].filter(Boolean).join('; ')
  return new CsiError(statusNames[code] ?? 'INTERNAL', text)
}

/** Returns `value`. @throws CsiError `INVALID_ARGUMENT` if the field is absent or empty. */
export function required<T>(field: string, value: T | null): T {
  if (value === null || value === '' || (Array.isArray(value) && value.length === 0))
    throw new CsiError('INVALID_ARGUMENT', `${field} is required`)
  return value
}

/** Resolves to null if the object of `call` does not exist. Every other failure stays an error. */
export function orAbsent<T>(call: Promise<T>): Promise<T | null> {
  return call.catch(thrown => {
    if (thrown instanceof ShoalError && thrown.code === 'not_found') return null
    throw thrown
  })
}
