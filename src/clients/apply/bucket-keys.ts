// The keys that name a bucket or a directory, which backup targets and the tie-breaker share.
import { normalize } from 'node:path'
import { parseCredentials } from '../../common/s3-credentials.ts'
import * as is from './fields.ts'
import { type Context, required, type Values } from './kind.ts'

// Both are parsed into the form that the cluster shows, or every run would find a difference.
const url = is.textual(text => {
  const path = /^file:\/\/(\/.*)$/.exec(text)?.[1]
  return (path ? `file://${normalize(path)}` : text).replace(/\/+$/, '')
}, String)
const endpoint = is.textual(text => {
  const bare = text.replace(/\/+$/, '')
  // The daemon refuses anything but an origin.
  return /^https?:\/\/[^/@?#]+$/i.test(bare) && URL.canParse(bare) ? new URL(bare).origin : bare
}, String)

/** The keys. They mean what the flags of `shoal backup target add` do. */
export const bucketKeys = {
  url,
  endpoint,
  region: is.text,
  credentials_file: is.writeOnly(is.text),
  peer_credentials: is.writeOnly(is.flag),
  endpoint_ca_file: is.writeOnly(is.text),
  proxy: is.writeOnly(is.text),
  virtual_hosted: is.writeOnly(is.flag),
}

/** The keys of a bucket that the cluster stores among its credentials. */
export const bucketSecrets = ['credentials_file', 'endpoint_ca_file', 'proxy'] as const

/**
 * Returns the fields of a request for these keys, with the contents of the files that they name.
 * @throws ShoalError `usage` if the URL, a file or the credentials are missing.
 */
export function bucketRequest(keys: Values<typeof bucketKeys>, { readFile, credentials }: Context) {
  const { peer_credentials, proxy, virtual_hosted } = keys
  const read = (path: string | undefined) => (path === undefined ? null : readFile(path))
  const place = required(keys.url, 'url')
  const hasCredentials = place.startsWith('s3:') && !peer_credentials
  return {
    peer_credentials,
    proxy,
    virtual_hosted,
    url: place,
    endpoint: keys.endpoint ?? null,
    region: keys.region ?? null,
    ca: read(keys.endpoint_ca_file),
    ...(hasCredentials
      ? parseCredentials(read(keys.credentials_file) ?? credentials ?? null, {})
      : { access_key_id: null, secret_access_key: null }),
  }
}
