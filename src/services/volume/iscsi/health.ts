// Health findings about iSCSI portals, targets and hosts, and about NBD exports with TLS.

import { type Finding, firstOfEachCode } from '../../../common/finding.ts'
import {
  type ClusterState,
  type IscsiTarget,
  isInMaintenance,
  peerName,
} from '../../../data/state.ts'
import { isPortalUp } from '../../../state/exports/iscsi.ts'
import { exportedName, type TlsExport, tlsExports } from '../../../state/exports/tls-exports.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { withheldVolumes } from '../../../state/sites.ts'
import type { HealthSource } from '../../cluster/health-source.ts'
import { verifiersOf } from './host-secrets.ts'

/** The health check that reports problems of exports over the network. */
export const iscsiHealth: HealthSource = ({ state, nowMs }) => iscsiFindings(state, nowMs)

/**
 * Returns the health findings about iSCSI exports. There is at most one per code, because one
 * failed gateway affects all of its targets.
 */
export function iscsiFindings(state: ClusterState, nowMs = state.time_ms): Finding[] {
  // The export of a mirror's secondary must stay disabled.
  const reserved = withheldVolumes(state)
  const targets = state.iscsi.targets.filter(one => one.is_enabled || !reserved.has(one.volume))
  const all = [
    ...portalFindings(state),
    ...targets.flatMap(target => targetFinding(state, target) ?? []),
    ...secretFindings(state),
    ...tlsExports(state).flatMap(record => tlsFinding(state, record, nowMs) ?? []),
  ]
  return firstOfEachCode(all)
}

function portalFindings(state: ClusterState): Finding[] {
  return state.iscsi.portals.flatMap(({ peer, address, report }) => {
    if (!report?.error) return []
    const name = peerName(state, peer)
    const message = `${name} cannot listen for iSCSI on ${address}: ${report.error}`
    const next = `make the address available, or choose another: shoal peer set ${name} --iscsi-portal ADDRESS`
    return { health: 'warn', code: 'listen_failed', message, next }
  })
}

function targetFinding(state: ClusterState, target: IscsiTarget): Finding | undefined {
  const { name } = volumeWithId(state, target.volume)!
  if (!target.is_enabled) {
    const message = `the iSCSI export of ${name} is disabled`
    const next = `check shoal volume reservation show ${name}, then: shoal export set ${name} --enable`
    return { health: 'warn', code: 'service_disabled', message, next }
  }
  const total = target.gateways.length
  const up = target.gateways.filter(one => isPortalUp(state, one.peer)).length
  const next = `restore its gateways, or add one: shoal export set ${name} --add-peer PEER`
  const about = target.gateways
    .filter(one => !isPortalUp(state, one.peer))
    .map(one => `peer ${one.peer}` as const)
  if (up === 0) {
    const message = `no gateway serves ${name}`
    return { health: 'error', code: 'service_down', message, next, about }
  }
  if (up === total) return undefined
  const message = `only ${up} of ${total} gateways serve ${name}`
  return { health: 'warn', code: 'service_degraded', message, next, about }
}

function tlsFinding(state: ClusterState, record: TlsExport, nowMs: number): Finding | undefined {
  const name = exportedName(state, record)
  const peer = peerName(state, record.peer)
  const { address, error } = record.endpoint
  const down = state.peers.find(one => one.id === record.peer && one.state === 'down')
  if (down) {
    const message = `the hosts of ${name} cannot reach it at ${address}, because ${peer} is down`
    const next = `restore ${peer}, or on another peer: shoal export create ${name} --listen ADDRESS --host NAME`
    return {
      health: isInMaintenance(down, nowMs) ? 'warn' : 'error',
      code: 'nbd_export_down',
      message,
      next,
      about: [`peer ${record.peer}`],
    }
  }
  if (error === null) return undefined
  const message = `${peer} cannot serve ${name} over NBD on ${address}: ${error}`
  const next = `remove the cause, or choose another address after: shoal export delete ${record.id}`
  return { health: 'error', code: 'listen_failed', message, next }
}

/**
 * Reports the hosts whose secret is needed, but no running peer has. A peer gets its copy of the
 * secrets from any running peer that has one.
 */
function secretFindings(state: ClusterState): Finding[] {
  const running = new Set(state.peers.filter(one => one.state !== 'down').map(one => one.id))
  return state.iscsi.hosts.flatMap(host => {
    const { name, chap } = host
    if (!chap || chap.copies.some(one => running.has(one.peer))) return []
    if (!verifiersOf(state, host).some(one => running.has(one.peer))) return []
    const message = `no running peer has the CHAP secret of host ${name}`
    const next = `enter it again: shoal host set ${name} --chap --secret-stdin`
    return { health: 'error', code: 'iscsi_secret_missing', message, next }
  })
}
