// The drains that were requested and not cancelled. The state of a disk or peer also shows its health, so a
// stall or a late report of liveness can overwrite `draining`. The leader then resumes the drain from here.
import type { Command } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'

/** The disk or peer that is drained. */
export interface Drained {
  kind: 'disk' | 'peer'
  id: number
}

/** The drains by their kind and ID. */
export const drains = new Collection<Drained>('drain')

/** Returns the command that records or forgets a drain, if one is needed. It fails after a concurrent one. */
export function recordDrain(state: ClusterState, drained: Drained, isWanted: boolean): Command[] {
  const key = `${drained.kind}-${drained.id}`
  if (!isWanted && !drains.get(state, key)) return []
  const write = drains.write(state, key, isWanted ? drained : undefined)
  return [{ type: 'write_documents', writes: [write] }]
}
