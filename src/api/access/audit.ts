// Records who changed what through the remote API: in the daemon's log before the change, and in
// the cluster's event log after it.
import type { FastifyRequest } from 'fastify'
import { sleep } from '../../common/clock.ts'
import { toShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import type { Services } from '../services.ts'

/** Below the limit for the message of an event, with room for the caller and the outcome. */
const detailsLengthMax = 700
/** How long a reply waits for its event. Without a quorum, the event is never committed. */
const recordMs = 2_000
const secretField = /token|secret|key|pass/i
const secretValue = /shoal(_|1-)[\w-]{32,}/g

/** Runs `change`, which implements `operation`. Requests of the local socket are not recorded. */
export async function audited<T>(
  services: Services,
  request: FastifyRequest,
  operation: string,
  change: () => Promise<T>,
): Promise<T> {
  const { caller, params, query, body, log } = request
  const isLocal = caller.token === null && caller.via === null
  if (isLocal || (body as { dry_run?: unknown } | undefined)?.dry_run === true) return change()
  const subject = subjectOf(caller)
  const what = `${subject} ran ${operation}${describeInput([params, query, body])}`
  log.info({ address: request.ip, via: caller.via }, what)
  const record = async (severity: 'info' | 'warn', code: string, message: string) => {
    const recorded = new AbortController()
    services
      .recordEvent({ severity, code, message, subject })
      .catch(err => log.warn({ err }, `failed to record an event: ${message}`))
      .finally(() => recorded.abort())
    await sleep(recordMs, recorded.signal)
  }
  try {
    const result = await change()
    await record('info', 'api_change', what)
    return result
  } catch (thrown) {
    // After some errors, such as a timeout, the change may have taken effect nevertheless.
    const { code, status } = toShoalError(thrown)
    await record(status < 500 ? 'info' : 'warn', 'api_change_failed', `${what}; error: ${code}`)
    throw thrown
  }
}

function subjectOf({ token, via }: Caller): string {
  return token === null ? `peer ${via}` : `token ${token}`
}

/** Returns the inputs as JSON in printable ASCII, without secrets and unset fields. */
function describeInput(parts: unknown[]): string {
  const isShown = (field: string, value: unknown) => value !== null && !secretField.test(field)
  return parts
    .map(part => JSON.stringify(part ?? {}, (key, one) => (isShown(key, one) ? one : undefined)))
    .filter(text => text !== '{}')
    .map(text => ` ${text}`)
    .join('')
    .replace(secretValue, '[removed]')
    .slice(0, detailsLengthMax)
    .replace(/[^ -~]/g, '?')
}
