// Reports the volumes whose freeze for a snapshot has not ended in time.
import { type Finding, firstOfEachCode } from '../../../common/finding.ts'
import type { ClusterState } from '../../../data/state.ts'
import { isDisposable } from '../../../state/documents/disposable.ts'
import { freezes } from '../../../state/documents/freezes.ts'
import { volumeWithId } from '../../../state/lookups.ts'

/** A freeze lasts at most 30 s, and its peer needs some seconds to notice one that was left behind. */
const frozenMsMax = 60_000

/** Returns the finding about the freezes that are overdue at the cluster time `nowMs`. */
export function freezeFindings(state: ClusterState, nowMs: number): Finding[] {
  const overdue = [...freezes.all(state)].filter(([, one]) => nowMs - one.since_ms > frozenMsMax)
  const volumes = overdue.flatMap(([id]) => volumeWithId(state, Number(id)) ?? [])
  return firstOfEachCode(
    volumes.map(volume => ({
      health: isDisposable(state, volume) ? 'warn' : 'error',
      code: 'volume_frozen',
      message: `the file systems on ${volume.name} may still be frozen, because their thaw after a snapshot is not confirmed`,
      next: 'the thaw is repeated; check the guest agent of its virtual machine, or restart that machine',
      about: volume.attachments.map(({ peer }) => `peer ${peer}` as const),
    })),
  )
}
