// The drains that were requested and not cancelled. The state of a disk or peer also shows its health, so a
// stall or a late report of liveness can overwrite `draining`. The leader then resumes the drain from here.

import type { Command } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import { countReplicas } from '../holdings.ts'

/** The disk or peer that is drained. */
export interface Drained {
  kind: 'disk' | 'peer'
  id: number
  /** The number of replicas that it held when the drain was requested. Release 3.0 omits it. */
  replicas?: number
}

/** The drains by their kind and ID. */
export const drains = new Collection<Drained>('drain')

/** Returns the command that records or forgets a drain, if one is needed. It fails after a concurrent one. */
export function recordDrain(state: ClusterState, drained: Drained, isWanted: boolean): Command[] {
  const key = keyOf(drained)
  const old = drains.get(state, key)
  if (!isWanted && !old) return []
  const record = isWanted
    ? (old ?? { ...drained, replicas: replicasOf(state, drained) })
    : undefined
  return [{ type: 'write_documents', writes: [drains.write(state, key, record)] }]
}

/** Returns how many replicas a disk or a peer holds, and how many it held at the start of its drain. */
export function drainProgress(
  state: ClusterState,
  drained: Drained,
): { left: number; total: number } {
  const left = replicasOf(state, drained)
  return { left, total: Math.max(left, drains.get(state, keyOf(drained))?.replicas ?? 0) }
}

function replicasOf(state: ClusterState, { kind, id }: Drained): number {
  const held = countReplicas(state)
  const disks = state.disks.filter(disk => (kind === 'disk' ? disk.id : disk.peer) === id)
  return disks.reduce((sum, disk) => sum + held(disk.id).pgs, 0)
}

function keyOf({ kind, id }: Drained): string {
  return `${kind}-${id}`
}
