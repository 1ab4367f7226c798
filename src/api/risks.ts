// Refuses a request that would worsen existing volumes, unless it accepts that. The CLI and the
// console show the same forecast before they ask the operator.

import { ShoalError } from '../common/errors.ts'
import type { Forecast } from '../services/cluster/planning/forecast.ts'

/** The mark by which the OpenAPI document gives an operation the header. */
export const riskySchema = { 'x-is-risky': true }

/** @throws ShoalError `confirmation_required` if a forecast has risks. */
export function refuseRisks({ risks }: Pick<Forecast, 'risks'>): void {
  if (risks.length === 0) return
  const message = `this would ${risks.map(one => one.message).join('; ')}`
  throw new ShoalError('confirmation_required', message, {
    next: 'to accept that, run the command again and confirm it, or send the header "Shoal-Accept-Risks: yes"',
    data: { risks },
  })
}

/**
 * Like `refuseRisks`, for a request that may have accepted them. A change that cannot be forecast
 * passes, because a repair must remain possible while no placement is valid.
 */
export async function checkRisks(
  isAccepted: boolean,
  forecast: () => Promise<Forecast>,
): Promise<void> {
  if (isAccepted) return
  refuseRisks(await forecast().catch(() => ({ risks: [] })))
}
