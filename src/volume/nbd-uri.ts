// Formats the address of an export according to the NBD URI specification. The export and volume
// views show it.
import type { ExportEndpoint } from '../data/state.ts'

/** Returns the URI of the named volume. A client of `nbds` adds `?tls-certificates=DIR`. */
export function endpointUri(volume: string, endpoint: ExportEndpoint): string {
  if (endpoint.type === 'nbd_unix') return nbdUri(volume, endpoint.path)
  return `nbds://${endpoint.address}/${volume}`
}

/** Returns the `nbd+unix` URI of the named volume on the socket at path `socket`. */
export function nbdUri(volume: string, socket: string): string {
  // Slashes are legal in a query, and easier to read unescaped.
  const path = encodeURIComponent(socket).replaceAll('%2F', '/').replaceAll("'", '%27')
  return `nbd+unix:///${volume}?socket=${path}`
}
