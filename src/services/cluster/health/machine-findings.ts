// Reports what each peer has found on its own machine. It receives the findings of the others by gossip.
import type { MachineFinding } from '../../../common/machine-finding.ts'
import type { ClusterState } from '../../../data/state.ts'
import type { PresenceOf } from '../views.ts'
import type { Finding } from './status.ts'

/** Names the peer in each finding of `byPeer`. The last report of a peer that is down is obsolete. */
export function machineFindings(
  state: ClusterState,
  byPeer: ReadonlyMap<number | null, readonly MachineFinding[]>,
  presenceOf: PresenceOf,
): Finding[] {
  return state.peers
    .filter(peer => presenceOf(peer.id) !== 'down')
    .flatMap(({ id, name }) =>
      (byPeer.get(id) ?? []).map(finding => ({
        ...finding,
        message: `on ${name}, ${finding.message}`,
        next: `on ${name}, ${finding.next}`,
      })),
    )
}
