// What placement refuses, as an error that people can meet.
import { ShoalError } from '../../common/errors.ts'
import { type Id, PlacementError, type PlanWarning } from '../../placement/index.ts'

/** Throws it anew; faults of other kinds go up as they are. */
export function rethrowPlacementError(thrown: unknown): never {
  if (!(thrown instanceof PlacementError)) throw thrown
  throw new ShoalError('bad_request', thrown.message, {
    why: `placement refuses it: ${thrown.code}`,
    next: thrown.hint,
    data: { placement_code: thrown.code },
  })
}

/** Refuses what would leave the groups of a policy short of members, by the name placement has for it. */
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
    why: `placement refuses it: ${short.code}`,
    next: 'add disks on more peers, racks or zones, ask for fewer copies, or add --allow-short',
    data: { placement_code: short.code },
  })
}
