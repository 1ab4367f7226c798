// When the certificates end that the cluster state does not hold, in ms since the Unix epoch. The status
// warns of them.
import { Collection } from '../../data/documents.ts'

/** The end of the certificate in `api.cert_file`, by the ID of its peer. */
export const ownCertificateEnds = new Collection<number>('own-certificate-end')

/**
 * When each host's certificates expire, as far as that is known. The key is the host's name, and
 * the value maps fingerprints to times.
 */
export const hostCertificateEnds = new Collection<Record<string, number>>(
  'host-certificate-end',
).ownedBy('host')
