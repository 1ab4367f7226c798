// Gives up a change of policy that would otherwise take the last space. Its copy stops at 90 %, but
// every overwrite of the volume still takes new space, until the change has ended or is reversed.

import type { Command } from '../../data/command.ts'
import { type ClusterState, isActive, pgsOf, type VolumeRecord } from '../../data/state.ts'
import { volumeSubset } from '../../data/state-delta.ts'
import {
  type DiskSpaces,
  fillOf,
  suspendRatio,
} from '../../services/cluster/capacity/disk-space.ts'
import { cancelConversion, reversalObstacle } from '../../state/conversion.ts'

/**
 * Returns a command for each change of policy that waits for space while a disk of its new policy
 * keeps filling up. A change of key is left to the operator, because its reversal weakens the volume.
 */
export function planReversals(state: ClusterState, spaces: DiskSpaces): Command[] {
  const isFull = (disk: number) => spaces.has(disk) && fillOf(spaces.get(disk)!) >= suspendRatio
  const mustReverse = (volume: VolumeRecord) =>
    isActive(volume) &&
    !volume.rekey &&
    !volume.is_thick &&
    reversalObstacle(state, volume) === null &&
    pgsOf(state, volume.policy).some(pg => pg.members.some(isFull))
  return volumesWithoutSpace(state).filter(mustReverse).map(cancelConversion)
}

/** Returns the volumes whose conversion has stopped for lack of space. */
export const volumesWithoutSpace = volumeSubset(
  ({ conversion, sweeps }) =>
    conversion?.phase === 'copying' && sweeps.copy.progress.stall === 'no_space',
)
