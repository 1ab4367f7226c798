// Reports the processes that keep trying to use a volume, although the export that they had opened has
// ended, and the machines that wait for space. Each peer knows its own, and reads those of the others from
// the cluster state.

import type { Finding } from '../../../common/finding.ts'
import { type ClusterState, peerName, pgsOf } from '../../../data/state.ts'
import {
  type ClientProcess,
  type FlaggedClients,
  fencedClients,
  waitingClients,
} from '../../../state/documents/flagged-clients.ts'
import { isRestricted } from '../../../state/grants.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { makeRoomAdvice } from '../../cluster/capacity/health.ts'
import { barredHostFindings, heldRequestFindings } from './held-requests.ts'

const namedMax = 20

/** Returns the findings about the clients of all peers. `own` are those of the peer `self`. */
export function clientFindings(
  state: ClusterState,
  self: number | null,
  own: FlaggedClients,
): Finding[] {
  return [
    ...fencedClientFindings(state, self, own.fenced),
    ...waitingClientFindings(state, self, own.waiting),
    ...heldRequestFindings(state, self, own.held),
    ...barredHostFindings(state),
  ]
}

/**
 * Returns one finding for each fenced process. `own` are those of the peer `self`. The last report of
 * another peer that is down is obsolete.
 */
function fencedClientFindings(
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
          'it is refused, because its export has ended or another process was writing, and its data is outdated',
        next: `on ${peer.name}, stop it with virsh destroy or: kill ${pid}; a new process can use the volume`,
      }
    })
  })
}

/** Returns one finding that names all volumes whose guests wait. The parameters are as above. */
function waitingClientFindings(
  state: ClusterState,
  self: number | null,
  own: readonly ClientProcess[],
): Finding[] {
  const others = state.peers.filter(peer => peer.id !== self && peer.state !== 'down')
  const all = [...own, ...others.flatMap(peer => waitingClients.get(state, `${peer.id}`) ?? [])]
  const names = [...new Set(all.flatMap(one => volumeWithId(state, one.volume)?.name ?? []))].sort()
  if (names.length === 0) return []
  const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : ''
  return [
    {
      health: 'error',
      code: 'writes_waiting',
      message: `virtual machines are stalled until there is space for their writes to ${names.slice(0, namedMax).join(', ')}${more}`,
      next: `${makeRoomAdvice}; to fail a machine's I/O instead: shoal export delete VOLUME --force`,
    },
  ]
}

/**
 * Returns a finding about the virtual machines of restricted clients that write to one of the `full`
 * disks. Such a client can publish nothing, so the members do not know whether a write is waiting yet.
 */
export function restrictedGuestFindings(state: ClusterState, full: ReadonlySet<number>): Finding[] {
  if (full.size === 0) return []
  const isFull = (policy: number) =>
    pgsOf(state, policy).some(pg => pg.in_sync.some(disk => full.has(disk)))
  const policies = new Set(state.policies.map(one => one.id).filter(isFull))
  const names = state.exports.flatMap(({ peer, volume: id, endpoint }) => {
    if (endpoint.type !== 'vhost_user' || !isRestricted(state, peer)) return []
    const volume = volumeWithId(state, id)
    const mayWrite = volume?.attachments.some(one => one.peer === peer && !one.read_only)
    return volume && mayWrite && policies.has(volume.policy)
      ? `${volume.name} on ${peerName(state, peer)}`
      : []
  })
  if (names.length === 0) return []
  const more = names.length > namedMax ? ` and ${names.length - namedMax} more` : ''
  return [
    {
      health: 'error',
      code: 'writes_waiting',
      message: `the virtual machines of restricted clients stall as soon as they need new space in ${names.slice(0, namedMax).join(', ')}${more}`,
      next: makeRoomAdvice,
    },
  ]
}
