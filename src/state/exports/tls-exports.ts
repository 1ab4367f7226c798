// Lookups of the NBD exports that are served with TLS, and of their hosts' certificates
// (docs/operating/nbd-vhost-user.md#nbd-over-the-network).

import { parseHostPort } from '../../common/host-port.ts'
import type {
  ClusterState,
  ExportEndpoint,
  ExportRecord,
  HostAccess,
  VolumeRecord,
} from '../../data/state.ts'
import { volumeWithId } from '../lookups.ts'
import { workloadsOf } from './workloads.ts'

/** An export that is served over TCP with TLS. */
export type TlsExport = ExportRecord & { endpoint: Extract<ExportEndpoint, { type: 'nbd_tls' }> }

/** Returns all exports with TLS. */
export function tlsExports(state: ClusterState): TlsExport[] {
  return state.exports.filter((one): one is TlsExport => one.endpoint.type === 'nbd_tls')
}

/** Returns the path of an export's unix socket, or null if it is served over TCP. */
export function socketOf({ endpoint }: ExportRecord): string | null {
  return endpoint.type === 'nbd_tls' ? null : endpoint.path
}

/** Returns the volume or the reader that an export serves. */
export function exportedRecord(
  state: ClusterState,
  { volume }: ExportRecord,
): VolumeRecord | undefined {
  return volumeWithId(state, volume) ?? state.readers.find(one => one.id === volume)
}

/** Returns the name of the volume or the snapshot that an export serves. */
export function exportedName(state: ClusterState, record: ExportRecord): string {
  return exportedRecord(state, record)?.name ?? `volume ${record.volume}`
}

/** Returns the IP addresses at which a peer has or may get exports, which its certificate must cover. */
export function exportHosts(state: ClusterState, peer: number): string[] {
  const own = tlsExports(state).filter(one => one.peer === peer)
  const floating = workloadsOf(state)
    .map(one => one.settings)
    .filter(one => one.protocol.kind === 'nbd' && one.candidates.some(c => c.peer === peer))
  const all = [...floating.map(one => one.protocol.target), ...own.map(one => one.endpoint.address)]
  return all.map(address => parseHostPort(address)!.host)
}

/** Returns whether an entry of a host's `initiators` is the fingerprint of a certificate. */
export function isFingerprint(entry: string): boolean {
  return /^sha256:[0-9a-f]{64}$/.test(entry)
}

/** Returns whether an export is on its peer's common NBD socket, instead of one of its own in `nbd.d`. */
export function isOnCommonSocket({ endpoint }: ExportRecord): boolean {
  return endpoint.type === 'nbd_unix' && !/\/nbd\.d\/[^/]+$/.test(endpoint.path)
}

/**
 * Returns the hosts that may write through more than one of a volume's exports with TLS. NBD has no deadline
 * for a request, so a peer that was paused would apply such a host's old writes when it returns.
 */
export function writersOnSeveralPaths(paths: readonly (readonly HostAccess[])[]): string[] {
  const writers = paths.flatMap(access => access.filter(one => !one.read_only).map(one => one.host))
  return [...new Set(writers.filter((host, at) => writers.indexOf(host) !== at))]
}
