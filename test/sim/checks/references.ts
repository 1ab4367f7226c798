// Checks that every document finds the objects that it declares as its references.
import type { ClusterState } from '../../../src/data/state.ts'
import { danglingReferences } from '../../../src/state/references.ts'
import type { Referee } from '../world/world.ts'

/** Checks the state after a commit. */
export function checkNoneDangles(referee: Referee, state: ClusterState): void {
  for (const { to, holder } of danglingReferences(state))
    referee.fail('references', `${holder().name} refers to the missing ${to.kind} ${to.key}`)
}
