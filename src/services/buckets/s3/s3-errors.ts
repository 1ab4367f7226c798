// Turns the failures of an S3 service into errors that name their cause and the next step.
import { ShoalError } from '../../../common/errors.ts'
import type { ObjectStatus } from '../../../native.ts'
import { textOf } from './xml.ts'

const replace = 'add the target again with --replace'

/** The refusals, by a pattern for the code and the message of the reply. The first that matches counts. */
const refusals: [pattern: RegExp, cause: string, next: string][] = [
  [
    /^(InvalidAccessKeyId|Unauthorized)/,
    'does not know the access key',
    `check the key and the endpoint, and ${replace}`,
  ],
  [
    /^SignatureDoesNotMatch/,
    'rejects the secret key',
    `${replace} and the right secret; if it is right, check that no proxy changes the requests`,
  ],
  [
    /^AuthenticationLockout/,
    'has locked the account after too many wrong credentials',
    `wait five minutes; if that does not help, ${replace} and the right secret`,
  ],
  [
    /^(ExpiredToken|InvalidToken|TokenRefresh)/,
    'rejects the session token',
    'renew the source of the credentials on every voter',
  ],
  [
    /^RequestTimeTooSkewed/,
    "rejects the time of this peer's clock",
    'set the clocks of the voters and of the server: shoal cluster time',
  ],
  [
    /^(PermanentRedirect|TemporaryRedirect|AuthorizationHeaderMalformed|InvalidRegion|IllegalLocation)/,
    'is in another region, or at another endpoint',
    `${replace}, and the right --region, --endpoint or --virtual-hosted`,
  ],
  [
    /^InvalidObjectState/,
    'has moved an object to an archive class',
    "restore the objects at the provider, and exclude the prefix from the bucket's transition rules",
  ],
  [
    /^(RetentionPolicyNotMet|ObjectUnderActiveHold)/,
    'has locked an object',
    'wait until its retention ends, or release its hold at the provider',
  ],
  [
    /^ObjectLocked|WORM|object lock\b.*protect|protected by object lock|forbidden by object lock/i,
    'has locked an object',
    'wait until its lock ends; it cannot be overridden',
  ],
  [
    /\bcap exceeded/i,
    'has reached a spending cap of its account',
    'raise the cap for downloads or transactions at the provider',
  ],
  [
    /^((All)?Access(Denied|Forbidden|Disabled)|Account(Problem|NotAct)|NotEntitled|UserSusp)/,
    'denies the permission',
    'grant it to the credentials for all objects below the prefix, and check the state of the account',
  ],
]

/**
 * The codes that ask for fewer requests, with any status: those of the AWS SDK for JavaScript
 * (`THROTTLING_ERROR_CODES`), and Wasabi's `RequestRateLimitExceeded`, whose status is 403.
 */
const throttlingCodes =
  /^(SlowDown|(Request)?Throttl|TooManyRequests|PriorRequest|(Bandwidth|Request(Rate)?)Limit)/
/** The codes of a timeout, of a lost connection (R2, Wasabi), and of a conflict with another request. */
const passingCodes =
  /^(RequestTimeout|ClientDisconnect|ConnectionClosed|OperationAborted|ConditionalRequestConflict)/
/** The codes for a body that was damaged on its way. If they persist, they count as a refusal. */
const damageCodes = /^(BadDigest|IncompleteBody)/
/** Not Implemented, HTTP Version Not Supported and Insufficient Storage. */
const lastingServerStatuses = [501, 505, 507]
/** Cloudflare R2 accepts one write of a key in this time, and answers others with `TooManyRequests`. */
const keyWriteIntervalMs = 1_000

function isTransient({ status, text }: ObjectStatus): boolean {
  if (status >= 500) return !lastingServerStatuses.includes(status)
  const code = textOf(text, 'Code')
  return status === 408 || status === 429 || throttlingCodes.test(code) || passingCodes.test(code)
}

/** Returns the least time in ms after which a request may succeed, or null if repeating it is useless. */
export function retryDelayMs(reply: ObjectStatus): number | null {
  // The body of a success is an object, which may hold any text.
  if (reply.status < 300) return null
  const code = textOf(reply.text, 'Code')
  if (code === 'TooManyRequests') return keyWriteIntervalMs
  return isTransient(reply) || damageCodes.test(code) ? 0 : null
}

/**
 * Returns whether `thrown` may be the reply of a server that does not know a header or a parameter.
 * Google Cloud Storage is reported to blame the signature for an upload with a checksum.
 */
export function isUnsupportedRequest(thrown: unknown): boolean {
  const code = thrown instanceof ShoalError ? thrown.data?.s3_code : undefined
  return code === 'NotImplemented' || code === 'InvalidArgument' || code === 'SignatureDoesNotMatch'
}

/** Returns the error for a listing whose next page would be one that has already been read. */
export function stuckListingError(bucket: string): ShoalError {
  return new ShoalError('refused', `bucket ${bucket} cannot be listed to its end`, {
    why: 'its server announces further objects, but sends no new token with which to ask for them',
    next: 'upgrade the server to a version that supports ListObjectsV2',
  })
}

/** Returns the error for a reply that is no success. `action` is the S3 permission that the request needs. */
export function replyError(
  { status, text }: ObjectStatus,
  { bucket, url, action }: { bucket: string; url: string; action: string },
): ShoalError {
  const code = textOf(text, 'Code')
  const region = textOf(text, 'Region')
  // The reason becomes part of a longer sentence, so it loses its final full stop.
  const reason = [code, textOf(text, 'Message').replace(/\.$/, '')].filter(Boolean).join(': ')
  const why = [`HTTP ${status} for ${action}`, reason, region && `its region is ${region}`]
    .filter(Boolean)
    .join(': ')
  const details = (next: string) => ({ why, next, data: { http_status: status, s3_code: code } })
  if (code === 'NoSuchBucket') {
    const next = 'check its name and --virtual-hosted, or create it at the provider'
    return new ShoalError('not_found', `bucket ${bucket} does not exist`, { next })
  }
  // Backblaze B2 reports a full account as AccessDenied, so only the message shows the cause.
  const isCapped = /storage cap exceeded/i.test(reason)
  if (status === 507 || isCapped || /Quota|StorageFull|InsufficientCapacity/.test(code)) {
    const next = 'raise its quota, or delete backups: shoal backup list'
    return new ShoalError('no_space', `bucket ${bucket} is full`, details(next))
  }
  if (status === 429 || throttlingCodes.test(code)) {
    const next = "if this lasts, check the service's health, or lower the rate with --limit"
    return new ShoalError('unavailable', `${url} is overloaded`, details(next))
  }
  if (isTransient({ status, text })) {
    const next = 'check the health and the free space of that service'
    return new ShoalError('unavailable', `${url} has failed`, details(next))
  }
  const known = refusals.find(([pattern]) => pattern.test(reason))
  if (known) return new ShoalError('refused', `bucket ${bucket} ${known[1]}`, details(known[2]))
  if (code === '') {
    const next = 'check the scheme, the host and the port of --endpoint, and any proxy in between'
    return new ShoalError('refused', `${url} does not answer like an S3 service`, details(next))
  }
  const next = `look the code up at the provider; to change the target, ${replace}`
  return new ShoalError('refused', `bucket ${bucket} has refused a request`, details(next))
}

/** The next steps for a request without a reply, by a pattern for the addon's message. */
const outages: [pattern: RegExp, next: string][] = [
  [
    /proxy/i,
    'check the address and the credentials of the proxy, and that it permits CONNECT to the endpoint',
  ],
  [
    /not valid for name/i,
    'use a host name that the certificate of the service contains; --virtual-hosted needs one for the bucket',
  ],
  [
    /certificate.*(expired|not valid yet)/i,
    'renew the certificate of the service, or set the clock of this peer',
  ],
  [/certificate/i, `${replace}, and its CA certificate in --endpoint-ca-file`],
  [/corrupt message/i, 'the endpoint does not speak TLS; check its port, or use http://'],
  [
    /lookup|host not found/i,
    'check the host name of the endpoint, and the resolver of every voter',
  ],
  [/refused/i, 'check the port of the endpoint or of the proxy, and that the service runs'],
]

/** Returns the error for a request that has got no reply. */
export function transportError(url: string, message: string): ShoalError {
  return new ShoalError('unavailable', `cannot reach ${url}`, {
    why: message.replace(/^I\/O on the stream failed: /, ''),
    next:
      outages.find(([pattern]) => pattern.test(message))?.[1] ??
      'check the endpoint, and the network path and the firewall of every voter',
  })
}
