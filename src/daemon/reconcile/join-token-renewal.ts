// Reopens a join token for several peers after each use, on the leader.
import type { Loop, Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { nextJoinCountStep } from '../../state/documents/join-counts.ts'

/** Maximum age of the cached cluster state. Events invalidate it earlier on any change. */
const stateAgeMsMax = 10_000
const retryMs = 2_000

/** Returns the loop that reopens join tokens. Wake it after every change of the cluster state. */
export function createJoinTokenRenewal(cluster: ClusterPort, loops: Loops): Loop {
  const pass = async () => {
    const state = await cluster.state(stateAgeMsMax)
    if (!state.is_leader || nextJoinCountStep(state).length === 0) return Infinity
    await cluster.change(nextJoinCountStep).catch(thrown => {
      // A rejected command advances the cluster time too, so the next pass sees the expiry.
      if (thrown?.data?.code !== 'token_expired') throw thrown
    })
    return 0
  }
  return loops.create({ task: 'reopen the join tokens', pass, retryMs })
}
