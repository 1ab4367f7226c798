// The checks of `shoal doctor` for the programs and modules that shares and NVMe exports need.
import type { Service } from '../../state/exports/services.ts'
import { type Feature, missingFor } from '../failover/requirements.ts'
import { type Check, finding, ok } from './check.ts'

const names: Partial<Record<Feature, string>> = {
  nfs: 'NFS shares',
  smb: 'SMB shares',
  tcp: 'NVMe/TCP',
  rdma: 'NVMe/RDMA',
}

/**
 * Checks that this machine has what shares and NVMe exports need. Something missing is an error
 * only if the peer `self` is a candidate of a service that needs it.
 */
export async function serviceChecks(
  services: readonly Service[],
  self: number,
  missing: typeof missingFor = missingFor,
): Promise<Check[]> {
  const used = services
    .filter(({ settings }) => settings.candidates.some(one => one.peer === self))
    .flatMap(({ settings: { protocol } }): string[] =>
      protocol.type === 'nvme' ? protocol.transports : [protocol.kind],
    )
  const checks = (Object.entries(names) as [Feature, string][]).map(async ([feature, name]) => {
    const lack = await missing([feature])
    if (!lack) return ok(name, 'available')
    if (!used.includes(feature)) return ok(name, `not used here; would need ${lack.what}`)
    return finding('error', name, `this peer lacks ${lack.what}`, lack.next)
  })
  return Promise.all(checks)
}
