// Collects the problems that only this peer can see. They all travel in its report, so that the status, the
// alerts and the metrics of every peer have them.
import type { MachineFinding } from '../common/machine-finding.ts'
import { remoteApiFindings } from '../services/remote-api/health/health.ts'
import type { RemoteApi } from '../services/remote-api/remote-api.ts'

/** Returns the findings of the watches of the `machine`, and those about the daemon's own parts. */
export function ownFindings(
  machine: readonly MachineFinding[],
  remote: RemoteApi,
): MachineFinding[] {
  return [...machine, ...remoteApiFindings(remote)]
}
