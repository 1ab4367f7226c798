// Refuses the requests to a cluster whose records this release only converts, so that no route has to
// understand them. The changes that work without a quorum, such as a recovery, are not checked.
import type { ClusterPort } from '../../data/cluster-port.ts'
import { lowestWorkingLevel, requireLevel } from '../../data/level.ts'

/** The level is raised only while every peer runs, so a lost peer must be removed first. */
const leadToUpgrade: ReadonlySet<string> = new Set(['cluster.upgrade', 'peer.remove'])

/** The replies of these operations would lack the records that are not converted yet. */
const readsConverted = /^(share|schedule|named_schedule)\./

/**
 * Checks that the level of the cluster allows the changing API `operation`.
 * @throws ShoalError `unsupported`, whose next step is `shoal cluster upgrade`.
 */
export async function refuseChangeAtOldLevel(
  cluster: Pick<ClusterPort, 'state'>,
  operation: string,
): Promise<void> {
  if (!leadToUpgrade.has(operation)) await refuse(cluster)
}

/** Like `refuseChangeAtOldLevel`, for an operation that only reads. */
export async function refuseQueryAtOldLevel(
  cluster: Pick<ClusterPort, 'state'>,
  operation: string,
): Promise<void> {
  if (readsConverted.test(operation)) await refuse(cluster)
}

async function refuse(cluster: Pick<ClusterPort, 'state'>): Promise<void> {
  requireLevel(await cluster.state(), lowestWorkingLevel, 'this request')
}
