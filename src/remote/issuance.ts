// The leader's side of the remote API's certificates: it publishes the certificate authority, and
// issues and renews the certificate of each peer. `RemoteApi` calls it.
import { X509Certificate } from 'node:crypto'
import type { Command } from '../data/command.ts'
import { type ApiEndpointRecord, type ClusterState, peerName } from '../data/state.ts'
import { loadIdentity } from '../gossip/membership/identity.ts'
import { deriveTlsKey } from './tls-keys.ts'

const dayMs = 86_400_000
/** Some clients reject certificates that are valid for more than 398 days. */
const lifetimeMs = 365 * dayMs
const renewBeforeMs = 120 * dayMs
/** Allows for clients whose clock is behind. */
const backdateMs = 7 * dayMs

/**
 * Returns the commands that publish all certificates that are due at the cluster time `nowMs`. It returns none until the
 * cluster's current authority key has arrived at `authorityPath`.
 * @throws ShoalError if that file is unreadable or damaged.
 */
export async function issueCertificates(
  state: ClusterState,
  authorityPath: string,
  nowMs: number,
): Promise<Command[]> {
  const due = state.api_endpoints.filter(endpoint => isDue(endpoint, nowMs))
  if (due.length === 0) return []
  const authority = await loadIdentity(authorityPath, 'authority')
  if (!authority || Buffer.from(authority.publicKey).toString('hex') !== state.authority_key)
    return []
  const { createCaCertificate, createServerCertificate } = await import('./x509.ts')
  const name = `Shoal CA ${state.cluster_id} ${state.incarnation}`
  const issuer = { name, key: deriveTlsKey(authority.seed, 'ca') }
  const period = { notBefore: new Date(nowMs - backdateMs), notAfter: new Date(nowMs + lifetimeMs) }
  const commands = due.map(({ peer, request }): Command => {
    const certificate = createServerCertificate(issuer, peerName(state, peer), request, period)
    return { type: 'set_api_certificate', peer, request, certificate }
  })
  if (state.api_ca !== null) return commands
  return [{ type: 'set_api_ca', certificate: createCaCertificate(issuer) }, ...commands]
}

/** A certificate that is not valid yet was issued before the cluster time was corrected. */
function isDue({ certificate }: ApiEndpointRecord, nowMs: number): boolean {
  if (certificate === null) return true
  const { validFromDate, validToDate } = new X509Certificate(certificate)
  return nowMs < validFromDate.getTime() || nowMs > validToDate.getTime() - renewBeforeMs
}
