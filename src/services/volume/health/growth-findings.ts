// Reports the volumes that are set to grow by themselves, but are in use where they cannot.
import type { Finding } from '../../../common/finding.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import { growthLimits, restrictedUserOf } from '../../../state/documents/growth-limits.ts'
import { volumeWithId } from '../../../state/lookups.ts'

/** Returns a finding for each such volume that a restricted client has attached. */
export function growthFindings(state: ClusterState): Finding[] {
  return [...growthLimits.all(state).keys()].flatMap((id): Finding[] => {
    const volume = volumeWithId(state, Number(id))
    const client = volume && restrictedUserOf(state, volume)
    if (!volume || client === undefined) return []
    return [
      {
        health: 'warn',
        code: 'volume_cannot_grow',
        message: `${volume.name} cannot grow by itself, because ${peerName(state, client)} is a restricted client`,
        next: `resize it yourself, and: shoal volume set ${volume.name} --grow-to none`,
      },
    ]
  })
}
