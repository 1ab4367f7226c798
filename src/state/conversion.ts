// Cancels the change of a volume's policy or key. Once its copy has begun, the cluster reverses it
// (docs/internals/erasure-coding.md, rules E18 and E19).
import { ShoalError } from '../common/errors.ts'
import type { Command } from '../data/command.ts'
import type { ClusterState, VolumeRecord } from '../data/state.ts'

/** Returns the command that ends the volume's conversion, and leaves it with its old policy and key. */
export function cancelConversion({ id, policy, conversion }: VolumeRecord): Command {
  return conversion?.phase === 'draining'
    ? { type: 'convert_volume', volume: id, policy }
    : { type: 'cancel_task', task: { kind: 'conversion', volume: id } }
}

/**
 * Checks the outcome of `cancelConversion(before)`, which is also accepted if the copy has just finished.
 * @throws ShoalError `refused` if the volume has kept its new policy or key.
 */
export function refuseIfFinished(state: ClusterState, before: VolumeRecord): void {
  const after = state.volumes.find(volume => volume.id === before.id)
  const hasNewLineage = before.conversion?.phase === 'copying' && after?.lineage === before.lineage
  if (!hasNewLineage || after.conversion) return
  throw finishedError(before.name)
}

/** Returns the error for a cancellation that comes too late for the volume `name`. */
export function finishedError(name: string): ShoalError {
  return new ShoalError('refused', `the change of ${name} was not cancelled`, {
    why: 'it had just finished',
    next: `to undo it, start another change: shoal volume set ${name}`,
  })
}

/** Returns why the volume cannot return to its old layer now, and the next step; null if it can. */
export function reversalObstacle(
  state: ClusterState,
  { name, conversion }: VolumeRecord,
): { why: string; next: string } | null {
  if (!conversion || conversion.phase === 'draining') return null
  if (conversion.phase === 'reversing' && conversion.step === 'writing_back') return null
  const isLost = state.losses.some(loss => loss.lineages.some(([id]) => id === conversion.lineage))
  if (!isLost) return null
  return {
    why: 'the volume has lost ranges under its old policy',
    next: `restore them, and then: shoal volume clear-lost ${name}`,
  }
}

/**
 * Checks that a change of a volume's policy or key can be cancelled.
 * @throws ShoalError `refused` if the volume's conversion cannot be reversed now.
 */
export function refuseIrreversible(state: ClusterState, volume: VolumeRecord): void {
  const obstacle = reversalObstacle(state, volume)
  if (obstacle)
    throw new ShoalError('refused', `convert-${volume.name} cannot be reversed now`, obstacle)
}
