// Records the policy in which a mirror has asked its remote to create the copies. Only a repeated creation
// reads it, because the other cluster may move the copies afterwards.
import { defaults } from '../../../common/defaults.ts'
import type { DocumentWrite } from '../../../data/command.ts'
import { Collection } from '../../../data/documents.ts'
import type { ClusterState, MirrorRecord } from '../../../data/state.ts'

/** The names of the policies, by the ID of the mirror's first volume. */
const remotePolicies = new Collection<string>('mirror-remote-policy')

/** Returns the write that records the policy for a new mirror of `volumes`. Null is the default one. */
export function recordRemotePolicy(
  state: ClusterState,
  [first]: number[],
  policy: string | null,
): DocumentWrite {
  return remotePolicies.write(state, `${first}`, policy ?? defaults.policyName, first)
}

/** Returns the policy, or null if the other side or a release before 4.0 has created the mirror. */
export function remotePolicyOf(state: ClusterState, { volumes }: MirrorRecord): string | null {
  return remotePolicies.get(state, `${volumes[0]}`) ?? null
}
