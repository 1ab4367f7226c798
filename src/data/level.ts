// Refuses a request that needs a higher cluster level, with the same error as the cluster state does.
import { ShoalError } from '../common/errors.ts'

/** The next step after such a refusal. */
export const levelAdvice = 'upgrade every peer, then: shoal cluster upgrade'

/**
 * `what` is a plural, such as "named schedules".
 * @throws ShoalError `unsupported` while peers may run release 1.0, which would ignore `what`.
 */
export function requireLevel2({ level }: { level: number }, what: string): void {
  if (level >= 2) return
  throw new ShoalError('unsupported', `${what} need cluster level 2`, { next: levelAdvice })
}

/** Like `requireLevel2`, for what release 1.1 would ignore. */
export function requireLevel3({ level }: { level: number }, what: string): void {
  if (level >= 3) return
  throw new ShoalError('unsupported', `${what} need cluster level 3`, { next: levelAdvice })
}
