// The rules that every transaction of a control process passes, because the cluster state does not know
// them: the references of documents, the claims of workloads on their volumes, the names of
// unfinished imports and restores, and the limits of projects.
// They read the state within the transaction, so they also hold against requests at other peers.

import type { Admission } from '../data/transaction.ts'
import { checkProjects, isLimitedByProjects } from '../services/cluster/projects/limits.ts'
import { refuseAwaitedNames } from '../state/awaited-names.ts'
import { refuseIfClaimed } from '../state/exports/workloads.ts'
import { ownedDeletions } from '../state/owners.ts'
import { checkReferences } from '../state/references.ts'

/** Checks the commands of a transaction, and adds the deletion of the documents whose owners they delete. */
export const admission: Admission = async (state, commands) => {
  await checkReferences(state, commands)
  await refuseIfClaimed(commands, state)
  await refuseAwaitedNames(commands, state)
  if (commands.some(isLimitedByProjects)) checkProjects(await state(), { type: 'batch', commands })
  return ownedDeletions(state, commands)
}
