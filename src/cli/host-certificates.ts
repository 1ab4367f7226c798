// Handles the flags of `shoal host` for TLS. A host's key is created on the machine of the CLI, and
// the cluster receives only the fingerprint and the end of its certificate.

import { X509Certificate } from 'node:crypto'
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import { ShoalError } from '../common/errors.ts'
import { isSame } from '../common/if-absent.ts'
import { readFileBytes } from '../common/os/bounded-input.ts'
import { listFlag } from './parse/iscsi-flags.ts'
import { createPrivateFile } from './recovery-file.ts'

/** The flags of `shoal host create` and `shoal host set` that concern NBD with TLS. */
export const certificateFlags = {
  'tls-dir': Flags.string({
    description: 'create a key and a certificate for NBD, and write them to this directory',
    helpValue: 'DIR',
  }),
  certificate: listFlag('existing certificate in PEM that the host may present for NBD', 'FILE'),
}

/** The parsed values of `certificateFlags`. */
interface CertificateValues {
  'tls-dir'?: string | undefined
  certificate?: string[] | undefined
}

/**
 * Returns whether `fingerprints` are those that an earlier command with these flags has given to a host.
 * @throws ShoalError `io` if a file is unusable.
 */
export function hasCertificates(fingerprints: string[], flags: CertificateValues): boolean {
  const { 'tls-dir': dir, certificate: paths = [] } = flags
  const created = dir === undefined ? [] : [join(dir, 'client-cert.pem')]
  const known = [...paths, ...created.filter(existsSync)].map(readCertificate).map(fingerprint)
  if (created.every(existsSync)) return known.length === 0 || isSame(known, fingerprints)
  // The directory has been moved to the host.
  return known.length < fingerprints.length && known.every(one => fingerprints.includes(one))
}

function readCertificate(path: string): X509Certificate {
  return attempt(`read ${path}`, () => new X509Certificate(readFileBytes(path, 'key')))
}

/**
 * Calls `save` with the fingerprints that the flags yield, if any. New files are written before the
 * cluster learns of them, and removed if it refuses the host.
 * @throws ShoalError `exists` if the directory has such files; `io` if a file is unusable.
 */
export async function withCertificates<T>(
  api: ApiClient,
  host: string,
  flags: CertificateValues,
  save: (fields: {
    certificates?: string[]
    certificate_ends_ms?: Record<string, number>
  }) => Promise<T>,
): Promise<T> {
  const { 'tls-dir': dir, certificate: paths } = flags
  const read = paths?.map(readCertificate)
  const given = read?.map(fingerprint)
  const endsMs = read?.map(one => [fingerprint(one), one.validToDate.getTime()] as const)
  const ends = endsMs && { certificate_ends_ms: Object.fromEntries(endsMs) }
  if (dir === undefined) return save(given ? { certificates: given, ...ends } : {})
  const files = await newFiles(api, host)
  const taken = Object.keys(files).find(name => existsSync(join(dir, name)))
  if (taken)
    throw new ShoalError('exists', `${join(dir, taken)} exists`, { next: 'use a new directory' })
  const { 'client-key.pem': key, ...certificates } = files
  attempt(`write to ${dir}`, () => mkdirSync(dir, { recursive: true }))
  await createPrivateFile(join(dir, 'client-key.pem'), key).catch(thrown => {
    throw fileError(`write to ${dir}`, thrown)
  })
  for (const [name, text] of Object.entries(certificates))
    attempt(`write to ${dir}`, () =>
      writeFileSync(join(dir, name), text, { flag: 'wx', mode: 0o644 }),
    )
  try {
    const created = fingerprint(new X509Certificate(files['client-cert.pem']))
    return await save({ certificates: [...(given ?? []), created], ...ends })
  } catch (thrown) {
    // After any other error, the cluster may have the certificate.
    const isRefused =
      thrown instanceof ShoalError && ['exists', 'not_found', 'usage'].includes(thrown.code)
    if (isRefused) for (const name of Object.keys(files)) rmSync(join(dir, name))
    throw thrown
  }
}

/** Returns the files under the names that QEMU and libnbd expect. */
async function newFiles(api: ApiClient, host: string) {
  const { ca } = await api.call('remote.show')
  if (ca === null) {
    throw new ShoalError('not_found', 'the cluster has no CA certificate yet', {
      why: 'the leader creates it once a peer has api.remote enabled',
      next: 'wait for it: shoal cluster ca',
    })
  }
  const { createHostCredentials } = await import('../services/remote-api/x509.ts')
  const { key, certificate, issuer } = createHostCredentials(host)
  return { 'ca-cert.pem': ca + issuer, 'client-cert.pem': certificate, 'client-key.pem': key }
}

function fingerprint({ fingerprint256 }: X509Certificate): string {
  return `sha256:${fingerprint256.replaceAll(':', '').toLowerCase()}`
}

function attempt<T>(what: string, act: () => T): T {
  try {
    return act()
  } catch (thrown) {
    throw fileError(what, thrown)
  }
}

function fileError(what: string, thrown: unknown): ShoalError {
  if (thrown instanceof ShoalError) return thrown
  return new ShoalError('io', `cannot ${what}`, {
    why: (thrown as Error).message,
    next: 'check the path and its permissions; a certificate must be in PEM format',
  })
}
