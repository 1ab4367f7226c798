// The comparison behind `if_absent`, which makes a creation idempotent. The name is the key: a caller
// that repeats a request after a timeout gets the object that it created, and never a different one.
import { ShoalError } from '../../common/errors.ts'
import { includesLabels, type Labels } from '../../common/labels.ts'

/** Whether a creation failed because its name is taken. */
export function isTaken(thrown: unknown): boolean {
  return thrown instanceof ShoalError && thrown.code === 'exists'
}

/**
 * Checks that `existing` has the `wanted` fields and `labels`. An undefined field is not compared.
 * @throws ShoalError `exists`.
 */
export function refuseDifferent<T extends { name: string; labels: Labels }>(
  existing: T,
  wanted: { [K in keyof T]?: T[K] | undefined },
  labels: Labels,
): void {
  for (const [field, value] of Object.entries(wanted)) {
    if (value !== undefined && existing[field as keyof T] !== value)
      throw differentError(existing.name, field)
  }
  if (!includesLabels(existing.labels, labels)) throw differentError(existing.name, 'labels')
}

/** Returns the error for an object of the requested name that differs in `field`. */
export function differentError(name: string, field: string): ShoalError {
  return new ShoalError('exists', `${name} already exists, and differs from the request`, {
    why: `the difference is in: ${field.replace('_', ' ')}`,
    next: 'choose another name',
    data: { differs: field },
  })
}
