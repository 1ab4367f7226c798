// Converts errors and warnings of the placement algorithm into errors for the operator. The policy
// and placement services use it before they commit a change.
import { ShoalError } from '../../common/errors.ts'
import { type Id, PlacementError, type PlanWarning } from '../../placement/index.ts'

/** Rethrows a `PlacementError` as a `bad_request` `ShoalError`, and any other error unchanged. */
export function rethrowPlacementError(thrown: unknown): never {
  if (!(thrown instanceof PlacementError)) throw thrown
  throw new ShoalError('bad_request', thrown.message, {
    why: `rejected by placement: ${thrown.code}`,
    next: thrown.hint,
    data: { placement_code: thrown.code },
  })
}

/**
 * Refuses a plan in which the policy's PGs get fewer replicas than requested. `policy` identifies
 * the policy in `warnings`, and `name` is used in the message.
 * @throws ShoalError `bad_request`.
 */
export function refuseShortPolicy(
  warnings: readonly PlanWarning[],
  policy: Id,
  name: string,
): void {
  const short = warnings.find(
    ({ code, subject }) =>
      subject === policy && (code === 'short_pgs' || code === 'no_eligible_disk'),
  )
  if (short === undefined) return
  throw new ShoalError('bad_request', `policy ${name}: ${short.message}`, {
    why: `rejected by placement: ${short.code}`,
    next: 'add disks on more peers, racks or zones, lower --copies, or add --allow-short',
    data: { placement_code: short.code },
  })
}
