// Parses the address and the credentials of a bucket or a directory, as a request gives them for a backup
// target or a tie-breaker.

import { isIP } from 'node:net'
import { normalize } from 'node:path'
import { ShoalError } from '../../common/errors.ts'
import type { BackupPlace } from '../../data/state.ts'
import { endpointOf, urlOf } from '../../state/sites.ts'
import { checkCertificates } from '../credentials/certificates.ts'
import type { S3Access } from './s3/s3.ts'

/** The address of a bucket or a directory, and the means to reach it. */
export interface NewPlace {
  url: string
  endpoint: string | null
  region: string | null
  ca: string | null
  access_key_id: string | null
  secret_access_key: string | null
  /** Whether each voter uses the credentials that its daemon finds, instead of stored ones. */
  peer_credentials?: boolean
  proxy?: string
  virtual_hosted?: boolean
}

/**
 * Parses the `file://` or `s3://` address of a target.
 * @throws ShoalError `usage`.
 */
export function parsePlace({ url, endpoint, region, ca }: NewPlace): BackupPlace {
  const path = /^file:\/\/(\/.*[^/])\/*$/.exec(url)?.[1]
  if (path) return { type: 'directory', path: normalize(path) }
  const [, bucket, prefix] =
    /^s3:\/\/([a-zA-Z0-9][\w.-]{1,62})((?:\/\w[\w.@+=,~-]*)*)\/?$/.exec(url) ?? []
  if (!bucket) {
    // The URL is not repeated, because it may contain credentials.
    throw new ShoalError('usage', 'invalid address of a bucket or a directory', {
      next: 'use s3://BUCKET/PREFIX with a prefix of letters, digits and . _ - @ + = , ~ /, or file:///DIRECTORY',
    })
  }
  if (
    endpoint !== null &&
    !(/^https?:\/\/(\[[\da-f:.]+\]|[\w.-]+)(:\d+)?\/?$/i.test(endpoint) && URL.canParse(endpoint))
  )
    throw new ShoalError('usage', 'invalid endpoint', {
      next: 'use https://HOST or https://HOST:PORT',
    })
  checkCertificates(ca)
  return {
    type: 's3',
    bucket,
    prefix: prefix ? `${prefix.slice(1)}/` : '',
    endpoint: endpoint && new URL(endpoint).origin,
    region: region ?? 'us-east-1',
    ca,
  }
}

/** Returns what must be sealed, or null for a directory. @throws ShoalError `usage`. */
export function credentialsOf(
  place: BackupPlace,
  { access_key_id, secret_access_key, peer_credentials, proxy, virtual_hosted }: NewPlace,
): S3Access | null {
  if (place.type === 'directory') return null
  if (proxy !== undefined && !(/^https?:\/\/[!-~]+$/.test(proxy) && URL.canParse(proxy)))
    throw new ShoalError('usage', 'invalid proxy', { next: 'use http://[USER:PASSWORD@]HOST:PORT' })
  if (
    virtual_hosted &&
    isIP(URL.parse(place.endpoint ?? '')?.hostname.replace(/[[\]]/g, '') ?? '')
  ) {
    throw new ShoalError('usage', 'a virtual-hosted bucket needs an endpoint with a host name', {
      next: 'name the host in --endpoint, or omit --virtual-hosted',
    })
  }
  const route = { ...(proxy && { proxy }), ...(virtual_hosted && { is_virtual_hosted: true }) }
  if (peer_credentials) return route
  if (access_key_id && secret_access_key) return { access_key_id, secret_access_key, ...route }
  throw new ShoalError('usage', 'an S3 target needs credentials', {
    next: 'set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --credentials-file or --peer-credentials',
  })
}

/** Returns the fields of a request that reach the server of `place` as its stored target does. */
export function accessOf(place: BackupPlace, s3: S3Access | null): Omit<NewPlace, 'url'> {
  const server = place.type === 's3' ? place : { endpoint: null, region: null, ca: null }
  return {
    endpoint: server.endpoint,
    region: server.region,
    ca: server.ca,
    access_key_id: s3?.access_key_id ?? null,
    secret_access_key: s3?.secret_access_key ?? null,
    peer_credentials: !s3?.access_key_id,
    ...(s3?.proxy !== undefined && { proxy: s3.proxy }),
    virtual_hosted: s3?.is_virtual_hosted === true,
  }
}

/** Returns whether two places hold the same objects, however they are reached. */
export function isSamePlace(a: BackupPlace, b: BackupPlace): boolean {
  return urlOf(a) === urlOf(b) && endpointOf(a) === endpointOf(b)
}
