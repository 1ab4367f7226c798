// Rewords the errors of OpenSSL, which Node.js passes on with a thread ID, a function and a source path.

/** Matches one entry of OpenSSL's error queue, and captures its reason. */
const entry =
  /(?:write EPROTO )?[0-9A-F]+:error:[0-9A-F]{8}:[^:]*:[^:]*:([^:]*):[^:]*:\d+:[^\n]*\n?/g

/** The reasons that mean that the other side has answered in another protocol. */
const notTls = /wrong version number|packet length too long/

/** Returns `text` with each error of OpenSSL reduced to its reason. */
export function withPlainTlsErrors(text: string): string {
  if (!text.includes(':error:')) return text
  const reword = (_: string, reason: string) =>
    notTls.test(reason) ? 'that port does not speak TLS\n' : `TLS has failed: ${reason}\n`
  // Further entries only repeat the first one for the outer layers.
  return text.replace(entry, reword).split('\n')[0]!
}
