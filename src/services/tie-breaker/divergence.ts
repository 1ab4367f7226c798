// Records that both of two voters have continued alone (docs/internals/tie-breaker.md). The data process
// notices it only while the other peer runs, but the disks of that peer stay unusable after it was stopped.
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import { divergedPeers, hasDiverged } from '../../state/documents/tie-break.ts'

/**
 * The interval at which announcements of the other voter are checked. An announcement changes no
 * state, so it wakes no loop. It counts for 5 s.
 */
const watchIntervalMs = 2_000

/**
 * Records in the cluster state that both of two voters have continued alone, if the data process
 * has noticed that. Returns the time until the next check in ms.
 */
export async function recordDivergence(cluster: ClusterPort): Promise<number> {
  const state = await cluster.state()
  if (state.reachable && changesOf(state).length > 0) await cluster.change(changesOf)
  return state.tie_break && state.voters.length === 1 ? watchIntervalMs : Infinity
}

function changesOf(state: ClusterState) {
  const recorded = [...divergedPeers.all(state).keys()].map(Number)
  const found = state.peers.filter(({ id }) => hasDiverged(state, id)).map(({ id }) => id)
  return [
    ...found.filter(id => !recorded.includes(id)).map(id => [id, true] as const),
    ...recorded.filter(id => !found.includes(id)).map(id => [id, undefined] as const),
  ].map(([id, value]) => divergedPeers.write(state, `${id}`, value))
}
