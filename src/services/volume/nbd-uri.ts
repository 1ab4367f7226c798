// Formats the address of an export according to the NBD URI specification. The export and volume
// views show it.

import type { ClusterState, ExportRecord } from '../../data/state.ts'
import { canonicalName, servedBy } from '../../state/exports/held-names.ts'
import { exportedRecord } from '../../state/exports/tls-exports.ts'

/**
 * Returns the URI of an export. A client of `nbds` adds `?tls-certificates=DIR`. vhost-user has no
 * scheme, so its address is the path of its socket.
 */
export function exportUri(state: ClusterState, record: ExportRecord): string {
  const { endpoint } = record
  if (endpoint.type === 'vhost_user') return endpoint.path
  const exported = exportedRecord(state, record)
  const name = exported ? canonicalName(servedBy(exported)) : `~${record.volume}`
  if (endpoint.type === 'nbd_unix') return nbdUri(name, endpoint.path)
  return `nbds://${endpoint.address}/${name}`
}

/** Returns the `nbd+unix` URI of the export `name` on the socket at path `socket`. */
export function nbdUri(name: string, socket: string): string {
  // Slashes are legal in a query, and easier to read unescaped.
  const path = encodeURIComponent(socket).replaceAll('%2F', '/').replaceAll("'", '%27')
  return `nbd+unix:///${name}?socket=${path}`
}
