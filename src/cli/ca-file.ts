// Updates a client's file of trusted certificates, for `shoal cluster ca --update`.

import { X509Certificate } from 'node:crypto'
import { ShoalError } from '../common/errors.ts'
import { readTextFile } from '../common/os/bounded-input.ts'
import { replaceFile } from '../common/os/replace-file.ts'
import { refuseOtherContent } from './output-file.ts'

const certificatePattern = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\r?\n?/g

/**
 * Replaces all certificates of one cluster's authorities in the PEM file at `path` with `current`. Other
 * content remains, such as the issuer of an NBD host's own certificate.
 * @throws ShoalError `exists` if the file has other content than PEM; `io`.
 */
export async function updateCaFile(path: string, current: string): Promise<void> {
  const cluster = clusterOf(current)
  const matches = (text: string) => text.includes('-----BEGIN ')
  await refuseOtherContent(path, { title: 'certificates', kind: 'small', matches })
  try {
    const old = readTextFile(path, 'small')
    const others = old.replace(certificatePattern, pem => (clusterOf(pem) === cluster ? '' : pem))
    await replaceFile(path, current + others)
  } catch (thrown) {
    throw new ShoalError('io', `cannot update ${path}`, {
      why: (thrown as Error).message,
      next: 'name an existing file of certificates in PEM format, in a directory that you can write',
    })
  }
}

/** Returns the ID of the cluster whose authority the first certificate in `pem` is, if any. */
function clusterOf(pem: string): string | undefined {
  return /^CN=Shoal CA (\w+) /.exec(new X509Certificate(pem).subject)?.[1]
}
