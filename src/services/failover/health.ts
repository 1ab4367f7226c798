// Health findings about the floating services.

import { type Finding, firstOfEachCode } from '../../common/finding.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import { isDisposable } from '../../state/documents/disposable.ts'
import { whyIsolated } from '../../state/exports/client-networks.ts'
import {
  allServices,
  candidateState,
  failedStartOn,
  isServed,
  isUnsupervised,
  isWorkload,
  reportOf,
  type Service,
  serviceCommand,
  serviceName,
  serviceTitle,
  volumesOf,
} from '../../state/exports/services.ts'
import { isShare } from '../../state/exports/workloads.ts'
import { isTrusted } from '../../state/grants.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { withheldVolumes } from '../../state/sites.ts'
import type { HealthSource } from '../cluster/health-source.ts'
import { hasOpenPorts } from './source-ports.ts'

/** The findings about shares, NVMe exports and services. */
export const serviceHealth: HealthSource = ({ state }) => serviceFindings(state)

/** Returns at most one finding per code, because one failed peer affects all of its services. */
export function serviceFindings(state: ClusterState): Finding[] {
  // The service of a mirror's secondary must stay disabled.
  const reserved = withheldVolumes(state)
  const all = allServices(state)
    .filter(service => service.settings.is_enabled || !reserved.has(service.volume))
    .flatMap(service => [
      serviceFinding(state, service),
      damageFinding(state, service),
      encryptionFinding(state, service),
      portFinding(state, service),
      supervisionFinding(state, service),
    ])
    .filter(finding => finding !== undefined)
  return firstOfEachCode(all)
}

function supervisionFinding(state: ClusterState, service: Service): Finding | undefined {
  if (!isUnsupervised(service)) return undefined
  return {
    health: 'warn',
    code: 'service_unsupervised',
    message: `${serviceTitle(state, service)} is not supervised, so it is not restarted if it stops`,
    next: `when the work is done: ${serviceCommand(state, service, 'set')} --supervised`,
  }
}

function damageFinding(state: ClusterState, service: Service): Finding | undefined {
  if (!isShare(service) || !service.maintenance?.is_damaged) return undefined
  const name = serviceName(state, service)
  const message = `a check has found errors in the file system of share ${name}`
  return {
    health: 'warn',
    code: 'share_damaged',
    message,
    next: `shoal share check ${name} --repair`,
  }
}

/** Notes an SMB share of an earlier release. Requiring encryption by itself could lock its clients out. */
function encryptionFinding(state: ClusterState, service: Service): Finding | undefined {
  if (!isShare(service)) return undefined
  const { kind, share } = service.settings.protocol
  if (kind !== 'smb' || share.require_encryption !== undefined) return undefined
  const name = serviceName(state, service)
  return {
    health: 'ok',
    code: 'share_unencrypted',
    message: `share ${name} is from an earlier release, and accepts clients that do not encrypt`,
    next: `shoal share set ${name} --require-encryption; or keep that with --no-require-encryption`,
  }
}

/** Notes an NFS share of an earlier release. `SourcePortWatch` closes it if no client needs the ports. */
function portFinding(state: ClusterState, service: Service): Finding | undefined {
  if (!isShare(service) || !hasOpenPorts(service)) return undefined
  const name = serviceName(state, service)
  return {
    health: 'ok',
    code: 'share_any_port',
    message: `share ${name} is from an earlier release, and accepts unprivileged users of its clients as any user, until no client has needed that for 8 days`,
    next: `shoal share set ${name} --privileged-ports; or keep that with --no-privileged-ports`,
  }
}

/** Returns what keeps a candidate from serving its clients well, or null. */
function faultOf(state: ClusterState, service: Service, peer: number): string | null {
  if (candidateState(state, service, peer) === 'down') return 'it is down'
  return reportOf(service, peer)?.error ?? whyIsolated(state, service, peer)
}

/** Returns a peer that could be added to a workload which a removal has left without a standby. */
function substituteFor(state: ClusterState, service: Service): string | undefined {
  const { candidates } = service.settings
  if (!isWorkload(service) || !service.has_lost_peer || candidates.length > 1) return undefined
  const able = state.peers.filter(one => one.state === 'in' && !one.witness && isTrusted(one))
  return able.find(one => one.id !== candidates[0]?.peer)?.name
}

/** Returns whether a workload is starting because it was enabled or moved, and not after a failure. */
function isStartingAsPlanned(state: ClusterState, service: Service): boolean {
  if (!isWorkload(service) || service.owner === null) return false
  const isStarting = ['starting', 'pending'].includes(candidateState(state, service, service.owner))
  return (
    isStarting && service.planned_epoch === service.epoch && !failedStartOn(service, service.owner)
  )
}

function serviceFinding(state: ClusterState, service: Service): Finding | undefined {
  const title = serviceTitle(state, service)
  if (!service.settings.is_enabled) {
    const next = `${serviceCommand(state, service, 'set')} --enable`
    return { health: 'warn', code: 'service_disabled', message: `${title} is disabled`, next }
  }
  const faults = service.settings.candidates.flatMap(({ peer }) => {
    const error = faultOf(state, service, peer)
    return error ? [`${peerName(state, peer)}: ${error}`] : []
  })
  const failed = service.settings.candidates.find(({ peer }) => failedStartOn(service, peer))
  const set = serviceCommand(state, service, 'set')
  let next = serviceCommand(state, service, 'show')
  const substitute = substituteFor(state, service)
  if (substitute !== undefined) {
    faults.push('a peer of it was removed from the cluster')
    next = `${set} --add-peer ${substitute}`
  }
  if (failed) {
    const peer = peerName(state, failed.peer)
    const rehearse = isShare(service)
      ? `${set} --serve-on ${peer}`
      : `shoal service rehearse ${serviceName(state, service)} --to ${peer}`
    const retry = isServed(state, service)
      ? rehearse
      : `${set} --enable, or wait for the next attempt`
    next = `correct the cause, then: ${retry}`
  }
  const down = service.settings.candidates.filter(
    ({ peer }) => candidateState(state, service, peer) === 'down',
  )
  // The error of a server needs its own step, even while another peer is down.
  const about = down.length === faults.length ? down.map(({ peer }) => `peer ${peer}` as const) : []
  if (isStartingAsPlanned(state, service)) {
    const message = `${title} is starting on ${peerName(state, service.owner)}`
    const next = `wait; to see its progress: ${serviceCommand(state, service, 'show')}`
    return { health: 'warn', code: 'service_starting', message, next }
  }
  if (!isServed(state, service)) {
    const message = `no peer serves ${title}${faults.length > 0 ? ` (${faults.join('; ')})` : ''}`
    const isSpare = volumesOf(service).every(id => isDisposable(state, volumeWithId(state, id)!))
    return { health: isSpare ? 'warn' : 'error', code: 'service_down', message, next, about }
  }
  if (faults.length === 0) return undefined
  const impairment = faultOf(state, service, service.owner!)
  const message = impairment
    ? `${title} is impaired (${peerName(state, service.owner)}: ${impairment})`
    : `not all peers of ${title} can serve it (${faults[0]})`
  return { health: 'warn', code: 'service_degraded', message, next, about }
}
