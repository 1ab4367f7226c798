// Decides what the record of an import says about the access to its URL, and what only its first peer knows.

import { redact } from '../../../images/layers.ts'
import type { ImportSecrets } from './workspaces.ts'

/** The most characters of certificates that a record takes. */
const recordedCaLengthMax = 16_384

/** What every peer knows about the source of an import. */
export interface RecordedAccess {
  /** The URL without its secrets, or the name of the uploaded file. */
  source: string
  /** Whether the URL or the proxy has a secret, without which no other peer can continue. */
  has_secrets: boolean
  proxy?: string | undefined
  ca?: string | undefined
}

/**
 * Divides a request between the record and the first peer. A bundle of certificates that is too large for
 * the record is usually that of the system, so another peer continues with its own.
 */
export function splitAccess(access: ImportSecrets & { url: string }): {
  recorded: RecordedAccess
  local: ImportSecrets | null
} {
  const { url, proxy, ca } = access
  const source = redact(url)
  const hasLargeCa = (ca?.length ?? 0) > recordedCaLengthMax
  const has_secrets = source !== url || redact(proxy ?? '') !== (proxy ?? '')
  if (has_secrets) return { recorded: { source, has_secrets }, local: access }
  if (hasLargeCa) return { recorded: { source, has_secrets, proxy }, local: { ca } }
  return { recorded: { source, has_secrets, proxy, ca }, local: null }
}
