// Checks the certificates that the operator supplies for a backup target or a remote cluster.
import { ShoalError } from '../../common/errors.ts'

/**
 * Refuses PEM text that includes a private key, as the combined file of a server does. Certificates
 * are stored unencrypted in the cluster state.
 *
 * @throws ShoalError `usage`.
 */
export function checkCertificates(pem: string | null): void {
  if (!pem?.includes('PRIVATE KEY-----')) return
  throw new ShoalError('usage', 'the certificates to trust include a private key', {
    next: 'pass a file that has only the CERTIFICATE blocks',
  })
}
