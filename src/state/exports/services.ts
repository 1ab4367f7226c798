// Lookups in the floating services of the cluster state, which are the shares and the NVMe exports
// (docs/internals/failover.md).

import type { ClusterState, FloatingService, ServiceReport } from '../../data/state.ts'
import { volumeWithId } from '../lookups.ts'
import { canonicalName } from './held-names.ts'

/** The protocol of a service. */
export type ServiceKind = FloatingService['settings']['protocol']['type']

/** Returns the share or the NVMe export of a volume, if it has one. */
export function serviceOf(state: ClusterState, volume: number): FloatingService | undefined {
  return state.services.find(one => one.volume === volume)
}

/** Returns the protocol of a service. */
export function kindOf(service: FloatingService): ServiceKind {
  return service.settings.protocol.type
}

/** Returns the name of a service, which is that of its volume. */
export function serviceName(state: ClusterState, service: FloatingService): string {
  return volumeWithId(state, service.volume)!.name
}

/** Returns the name of a service for messages, such as `share docs`. */
export function serviceTitle(state: ClusterState, service: FloatingService): string {
  return `${kindOf(service) === 'nvme' ? 'NVMe export' : 'share'} ${serviceName(state, service)}`
}

/** Returns the CLI command that does `verb` to a service, such as `shoal share show docs`. */
export function serviceCommand(
  state: ClusterState,
  service: FloatingService,
  verb: 'show' | 'set' | 'delete',
): string {
  const topic = kindOf(service) === 'nvme' ? 'export' : 'share'
  return ['shoal', topic, verb, serviceName(state, service)].join(' ')
}

/** Returns the last report of a candidate. It may be outdated if that peer is down. */
export function reportOf(service: FloatingService, peer: number | null): ServiceReport | undefined {
  return service.reports.find(one => one.peer === peer)
}

/** What a candidate does for a service. It is `pending` until it has acted on the assignment. */
export const candidateStates = [
  'serving',
  'starting',
  'standby',
  'failed',
  'unfit',
  'down',
  'pending',
] as const

/** One of `candidateStates`. */
export type CandidateState = (typeof candidateStates)[number]

/** Returns what a candidate does for a service, as far as the state shows. */
export function candidateState(
  state: ClusterState,
  service: FloatingService,
  peer: number,
): CandidateState {
  const report = reportOf(service, peer)
  if (report?.phase === 'unfit') return 'unfit'
  if (state.peers.some(one => one.id === peer && one.state === 'down')) return 'down'
  if (!report) return 'pending'
  const isAffected = peer === service.owner || report.phase === 'serving'
  return isAffected && report.epoch !== service.epoch ? 'pending' : report.phase
}

/** Returns whether clients can use the service, as far as the state shows. */
export function isServed(state: ClusterState, service: FloatingService): boolean {
  return service.owner !== null && candidateState(state, service, service.owner) === 'serving'
}

/** Returns whether a candidate in this state is able to take a service over. */
export function isAble(candidate: CandidateState): boolean {
  return candidate === 'standby' || candidate === 'starting'
}

/** Returns the IP address of a share, without the length of its network's prefix. */
export function shareHost(share: { address: string }): string {
  return share.address.split('/')[0]!
}

/**
 * Returns the URI at which clients find a service. For NVMe it names the first path. NFS has the
 * volume's ID in its file handles instead.
 */
export function serviceUri(state: ClusterState, service: FloatingService): string {
  const { protocol, candidates } = service.settings
  if (protocol.type === 'nvme')
    return `nvme+${protocol.transports[0]}://${candidates[0]?.portal ?? ''}/${protocol.nqn}`
  const volume = volumeWithId(state, service.volume)!
  const path = protocol.type === 'smb' ? canonicalName(state, volume) : volume.name
  return `${protocol.type}://${shareHost(protocol)}/${path}`
}
