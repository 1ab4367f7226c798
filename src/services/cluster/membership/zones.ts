// Checks the names of zones that the operator gives.
import { ShoalError } from '../../../common/errors.ts'
import type { ClusterState } from '../../../data/state.ts'

/** Rejects an unknown zone, because a misspelled name would be silently ineffective. */
export function checkZone(state: ClusterState, name: string): string {
  if (state.peers.some(peer => peer.domains.zone === name)) return name
  throw new ShoalError('not_found', `no peer is in zone ${name}`, {
    next: `list the zones: shoal cluster map --tree; or assign a peer: shoal peer set PEER --domain zone=${name}`,
  })
}
