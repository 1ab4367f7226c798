// Refuses a request that needs a higher cluster level, with the same error as the cluster state does.
import { ShoalError } from '../common/errors.ts'

/** The next step after such a refusal. */
export const levelAdvice = 'upgrade every peer, then: shoal cluster upgrade'
