// The check of `shoal doctor` for a cluster with a tie-breaker: whether a peer would really keep serving
// after the loss of the other. It is a pure function of the cluster state.
import type { ClusterState } from '../../data/state.ts'
import {
  canEitherContinue,
  policiesBlockedAlone,
  storageOf,
  tieBreakerName,
  unableVoters,
} from '../../state/documents/tie-break.ts'
import { type Check, finding, ok } from './check.ts'

const name = 'tie-breaker'

/** Returns no check if the cluster has no tie-breaker. */
export function tieBreakerChecks(state: ClusterState): Check[] {
  if (!state.tie_break) return []
  const url = tieBreakerName(state)
  if (state.voters.length > 2) return [ok(name, `${url} is not used with three or more voters`)]
  const problems = [...accessChecks(state), ...hostChecks(state), ...policyChecks(state)]
  if (problems.length > 0) return problems
  if (canEitherContinue(state))
    return [ok(name, `either voter continues alone if it wins at ${url}`)]
  if (!state.tie_break.generation.is_open || storageOf(state))
    return [finding('note', name, `${url} takes effect once two voters are ready`, 'shoal status')]
  const message = 'if either voter fails, the other waits for shoal cluster continue-alone'
  return [finding('note', name, message, 'to automate that: shoal cluster tie-breaker --help')]
}

function accessChecks(state: ClusterState): Check[] {
  return unableVoters(state)
    .filter(voter => voter.error !== null)
    .map(voter =>
      finding('warn', name, `${voter.name} cannot use it: ${voter.error}`, 'shoal status'),
    )
}

function hostChecks(state: ClusterState): Check[] {
  const place = storageOf(state)?.place
  if (place?.type !== 's3' || place.endpoint === null) return []
  const prefix = `${new URL(place.endpoint).hostname}:`
  const host = state.peers.find(
    peer =>
      state.voters.includes(peer.id) && peer.addresses.some(one => one.address.startsWith(prefix)),
  )
  if (!host) return []
  const message = `it has the address of ${host.name}, and would fail together with that voter`
  return [finding('warn', name, message, 'use a storage that depends on neither voter')]
}

function policyChecks(state: ClusterState): Check[] {
  return policiesBlockedAlone(state).map(policy =>
    finding(
      'warn',
      name,
      `volumes of policy ${policy.name} block on a peer that continues alone: too few of their replicas are there`,
      `for a replicated policy: shoal policy set ${policy.name} --replicas 2 --min-in-sync 1`,
    ),
  )
}
