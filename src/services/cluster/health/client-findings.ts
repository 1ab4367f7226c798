// Reports the processes that keep trying to use a volume, although the export that they had opened has
// ended. Each peer knows its own, and reads those of the others from the cluster state.

import type { ClusterState } from '../../../data/state.ts'
import { type ClientProcess, fencedClients } from '../../../state/documents/flagged-clients.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import type { Finding } from './status.ts'

/**
 * Returns one finding for each fenced process. `own` are those of the peer `self`. The last report of
 * another peer that is down is obsolete.
 */
export function fencedClientFindings(
  state: ClusterState,
  self: number | null,
  own: readonly ClientProcess[],
): Finding[] {
  const published = fencedClients.all(state)
  return state.peers.flatMap(peer => {
    const reported = peer.state === 'down' ? [] : (published.get(`${peer.id}`) ?? [])
    const byProcess = Map.groupBy(peer.id === self ? own : reported, one => one.pid)
    return [...byProcess].map(([pid, uses]) => {
      const names = uses.map(one => volumeWithId(state, one.volume)?.name ?? `volume ${one.volume}`)
      return {
        health: 'warn' as const,
        code: 'client_fenced',
        message:
          `process ${pid} (${uses[0]!.name}) on ${peer.name} still tries to use ${names.join(', ')}; ` +
          'it is refused, because its export has ended and its data is outdated',
        next: `on ${peer.name}, stop it with virsh destroy or: kill ${pid}; a new process can use the volume`,
      }
    })
  })
}
