// Validates the address of an alert target, and delivers a message by webhook or SMTP. A target's URL
// is a secret: only this module interprets it, and no error or description quotes it.
import { hostname } from 'node:os'
import { ShoalError } from '../../../common/errors.ts'
import { sendRequest } from '../../../common/os/http-request.ts'
import { withPlainTlsErrors } from '../../../common/text/tls-errors.ts'
import type { AlertChannel } from '../../../data/state.ts'
import type { AlertMessage } from './message.ts'
import { webhookFormatOf, webhookFormats, webhookRequest } from './webhook-formats.ts'

/** Why a message has not been delivered. */
export interface DeliveryFailure {
  why: string
  /** The mail address that the server has not accepted. Without one, no recipient has got the message. */
  recipient?: string
  /** Whether the server has rejected this message or recipient, so that others may still pass. */
  isRefusal: boolean
}

/** Sends one message, and resolves to its failures, if any. It never rejects. */
export type Deliver = (channel: AlertChannel, message: AlertMessage) => Promise<DeliveryFailure[]>

/** The fields that the errors of nodemailer and of the network may have. */
type SendError = Error & {
  code?: unknown
  responseCode?: number
  recipient?: string
  rejectedErrors?: SendError[]
}

const timeoutMs = 20_000
const urlLengthMax = 2_048
const failureLengthMax = 200
/** The errors of the client that ask for a later attempt: Request Timeout, Too Early, Too Many Requests. */
const retryStatuses = [408, 425, 429]
/** Ends the URL of a relay that the operator trusts without a certificate (RFC 7435). */
const tlsOptional = '?tls=optional'
/** Ends the stored URL of a relay without a login that must prove its identity. */
const tlsRequired = '?tls=required'
const mailAddress = /^[\w.!#$%&'*+/=?^`{|}~-]+@[a-z0-9.-]+$/i
const schemes = { webhook: ['https:', 'http:'], smtp: ['smtp:', 'smtps:'] }
const examples = { webhook: 'https://HOST/PATH', smtp: 'smtp://USER:PASSWORD@HOST:587' }

/**
 * Checks the URL and the mail addresses of an alert target, and returns the channel to store.
 * @throws ShoalError `bad_request`, whose `invalid_field` names the field of the API.
 */
export function checkChannel(channel: AlertChannel): AlertChannel {
  const { kind } = channel
  const url = channel.url.length <= urlLengthMax ? URL.parse(channel.url) : null
  const isRelay = url?.protocol === 'smtp:' && url.username === ''
  const hasQuery = url?.search && !(isRelay && url.search === tlsOptional)
  const hasStrayParts = kind === 'smtp' && (hasQuery || url?.hash || url?.pathname.slice(1))
  if (!url?.hostname || !schemes[kind].includes(url.protocol) || hasStrayParts || !loginOf(url)) {
    const next = `use the form ${examples[kind]}, with special characters percent-encoded`
    throw invalid(kind, `the ${kind} URL is not valid`, next)
  }
  if (channel.kind === 'webhook') {
    if (webhookFormatOf(url) !== undefined) return channel
    const next = `after #format=, name one of ${webhookFormats.join(', ')}`
    throw invalid(kind, 'the format of the webhook is unknown', next)
  }
  for (const [field, addresses] of Object.entries({ to: channel.to, from: [channel.from] })) {
    const wrong = addresses.length === 0 ? '' : addresses.find(one => !mailAddress.test(one))
    if (wrong === undefined) continue
    const message = wrong ? `invalid mail address "${wrong}"` : `the address "${field}" is missing`
    throw invalid(field, message, 'give an address such as ops@example.com')
  }
  // In a stored URL, the absence of a query means that TLS is optional.
  if (url.search === tlsOptional) return { ...channel, url: channel.url.replace(tlsOptional, '') }
  if (!isRelay || isLoopback(url)) return channel
  return { ...channel, url: `smtp://${url.host}${tlsRequired}` }
}

function isLoopback({ hostname }: URL): boolean {
  return /^(localhost|127(\.\d+){3}|\[::1\])$/.test(hostname)
}

function invalid(field: string, message: string, next: string): ShoalError {
  return new ShoalError('bad_request', message, { next, data: { invalid_field: field } })
}

/** Returns the credentials in the URL, which may be empty, or null if their encoding is invalid. */
function loginOf({ username, password }: URL): { user: string; pass: string } | null {
  try {
    return { user: decodeURIComponent(username), pass: decodeURIComponent(password) }
  } catch {
    return null
  }
}

/** Describes the destination without credentials, path and query, any of which can be a secret. */
export function describeChannel(channel: AlertChannel): string {
  const { protocol, host } = new URL(channel.url)
  const server = `${protocol}//${host}`
  return channel.kind === 'smtp' ? `${channel.to.join(', ')} via ${server}` : server
}

/** Returns what to check after a `failure`. A server that has replied can be reached. */
export function adviceOn(failure: string, channel: AlertChannel): string {
  const status = / replied with (\w+ status \d+)/.exec(failure)?.[1]
  if (status === undefined) return `check that this peer can reach ${describeChannel(channel)}`
  // These are the replies to a login of RFC 4954, section 6.
  if (/^SMTP status (504|530|534|535|538)$/.test(status))
    return 'check the user and the password, and that the server allows this account to log in with a password'
  if (/^(HTTP status (429|5)|SMTP status 4)/.test(status))
    return 'the server is busy or failing, so repeat the test later'
  return channel.kind === 'smtp'
    ? 'check that the server accepts this sender and these recipients'
    : 'check that the webhook still exists, and that its URL is complete'
}

/** Returns the cause to record for a target, or null without `failures`. */
export function describeFailures(failures: readonly DeliveryFailure[]): string | null {
  const causes = [...Map.groupBy(failures, one => one.why)].map(([why, all]) => {
    const recipients = all.flatMap(one => one.recipient ?? [])
    return recipients.length > 0 ? `${why} for ${recipients.join(', ')}` : why
  })
  return causes.length > 0 ? causes.join('; ').slice(0, failureLengthMax) : null
}

/** Sends an alert to its webhook or mail server. */
export const deliver: Deliver = async (channel, message) => {
  const url = new URL(channel.url)
  try {
    if (channel.kind === 'webhook') return await post(url, message)
    return await sendMail(url, channel, message)
  } catch (thrown) {
    const error = thrown as SendError
    return (error.rejectedErrors ?? [error]).map(one => failureOf(one, url))
  }
}

async function post(url: URL, message: AlertMessage): Promise<DeliveryFailure[]> {
  const { user, pass } = loginOf(url)!
  const basic = `Basic ${Buffer.from(`${user}:${pass}`).toString('base64')}`
  const { headers, body, query = {} } = webhookRequest(webhookFormatOf(url) ?? 'json', message)
  const address = new URL(`${url.origin}${url.pathname}${url.search}`)
  for (const [name, value] of Object.entries(query)) address.searchParams.set(name, value)
  // After most redirects the request would become a GET, and succeed without delivering anything.
  const reply = await sendRequest(address.href, {
    method: 'POST',
    headers: {
      ...headers,
      // Some services refuse a request without this header.
      'user-agent': 'shoal',
      'idempotency-key': `"${message.id}"`,
      ...(user || pass ? { authorization: basic } : {}),
    },
    body,
    signal: AbortSignal.timeout(timeoutMs),
  })
  reply.destroy()
  const status = reply.statusCode!
  if (status >= 200 && status < 300) return []
  const isRefusal = status >= 400 && status < 500 && !retryStatuses.includes(status)
  return [{ why: `the server replied with HTTP status ${status}`, isRefusal }]
}

async function sendMail(
  url: URL,
  { from, to }: { from: string; to: string[] },
  message: AlertMessage,
): Promise<DeliveryFailure[]> {
  // Most clusters have no mail target, and need not load the library.
  const { createTransport } = await import('nodemailer')
  const auth = loginOf(url)!
  const secure = url.protocol === 'smtps:'
  const isVerified = secure || url.search === tlsRequired || (auth.user !== '' && !isLoopback(url))
  const domain = from.split('@')[1]!
  const transport = createTransport({
    host: url.hostname.replace(/^\[|\]$/g, ''),
    port: Number(url.port) || (secure ? 465 : auth.user ? 587 : 25),
    name: greetingName(hostname(), domain),
    secure,
    ...(auth.user ? { auth } : {}),
    requireTLS: isVerified,
    opportunisticTLS: !isVerified,
    tls: { rejectUnauthorized: isVerified },
    connectionTimeout: timeoutMs,
    greetingTimeout: timeoutMs,
    socketTimeout: timeoutMs,
  })
  // A server answers each recipient on its own (RFC 5321, 3.3). The library fails only if none is accepted.
  const { rejectedErrors = [] } = (await transport.sendMail({
    from,
    to,
    subject: message.subject,
    text: message.text,
    date: new Date(message.time),
    messageId: `<${message.id}@${domain}>`,
    headers: { 'Auto-Submitted': 'auto-generated' },
  })) as Pick<SendError, 'rejectedErrors'>
  return rejectedErrors.map(one => failureOf(one, url))
}

/**
 * Returns the name for EHLO, which must be fully qualified (RFC 5321, 4.1.4). For a host name without a
 * dot, the library would send `[127.0.0.1]`, which relays refuse.
 */
export function greetingName(host: string, senderDomain: string): string {
  const isUsable = /^(?!localhost\b)[a-z0-9][a-z0-9.-]*$/i.test(host)
  if (isUsable && host.includes('.')) return host
  return `${isUsable ? host : 'shoal'}.${senderDomain}`
}

function failureOf(error: SendError, url: URL): DeliveryFailure {
  const { code, recipient, responseCode = 0 } = error
  // A failed login or greeting affects every message, and repeating it for each could lock the account.
  const isRefusal = responseCode >= 500 && (recipient !== undefined || code === 'EMESSAGE')
  return { why: describeFailure(error, url), isRefusal, ...(recipient && { recipient }) }
}

/**
 * Returns why a delivery has failed. A server's reply may quote the credentials, so only its status
 * code is used.
 */
function describeFailure(error: SendError, url: URL): string {
  if (error.responseCode && error.code === 'ETLS')
    return 'the server refused STARTTLS, which this target requires'
  if (error.responseCode) return `the server replied with SMTP status ${error.responseCode}`
  if (error.name === 'AbortError') return `no reply within ${timeoutMs / 1000} s`
  if (url.protocol === 'smtps:' && error.message.includes('wrong version number'))
    return 'this port does not use implicit TLS; use smtp:// instead of smtps://'
  const cause = (error.cause ?? error) as typeof error
  let text =
    'response' in cause ? 'the reply of the server is not valid' : withPlainTlsErrors(cause.message)
  for (const secret of [url.password, loginOf(url)?.pass, url.pathname.slice(1), url.search])
    if (secret) text = text.replaceAll(secret, '[removed]')
  // The error of a proxy quotes its URL, which may have a password too.
  text = text.replace(/(?<=:\/\/)\S*@/g, '')
  return (text || String(cause.code)).replace(/[^ -~]+/g, ' ').slice(0, failureLengthMax)
}
