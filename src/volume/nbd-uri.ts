// Formats the address of an export according to the NBD URI specification. The export and volume
// views show it.

/** Returns the `nbd+unix` URI of the named volume on the socket at path `socket`. */
export function nbdUri(volume: string, socket: string): string {
  // Slashes are legal in a query, and easier to read unescaped.
  const path = encodeURIComponent(socket).replaceAll('%2F', '/').replaceAll("'", '%27')
  return `nbd+unix:///${volume}?socket=${path}`
}
