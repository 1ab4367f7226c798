// Records each request for a change, and each refusal, in the daemon's log and in the cluster's
// history (docs/operating/access.md#history). `register` runs changes through `audited`, and the server's
// error handler passes every error to `auditRefusal`.
import type { FastifyRequest } from 'fastify'
import type { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import { redact } from '../../common/text/redact.ts'
import { type AuditedRequest, describeError } from '../../services/cluster/history.ts'
import type { Services } from '../services.ts'
import { type Shape, withoutSecrets } from './secret-fields.ts'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** The name of the route, if it changes something. */
    change?: string
  }
}

/** The requests whose outcome has been recorded. */
const recorded = new WeakSet<FastifyRequest>()

/**
 * Runs `change`, and records its outcome. With `isLoggedAhead`, the history has the request before
 * it runs, at the cost of one more commit.
 */
export async function audited<T>(
  { history, isRestricted }: Services,
  request: FastifyRequest,
  isLoggedAhead: boolean,
  change: () => Promise<T>,
): Promise<T> {
  if (isDryRun(request)) return change()
  recorded.add(request)
  const entry = history.identify(describe(request))
  const what = `${entry.actor} ran ${entry.operation} ${entry.input}`.trimEnd()
  request.log.info({ origin: entry.origin || undefined }, what)
  // The cluster takes no reports from a restricted client.
  if (await isRestricted()) return change()
  // A repair must remain possible on a cluster that fails to record it.
  if (isLoggedAhead)
    await history.begin(entry).catch(err => request.log.warn({ err }, 'failed to record a request'))
  return history.recordOutcome(entry, change)
}

/** Records a change that ended before its handler ran, or a request that lacked the permission. */
export function auditRefusal({ history }: Services, request: FastifyRequest, error: ShoalError) {
  const isChange = request.routeOptions.config.change !== undefined && !isDryRun(request)
  const isDenied = error.code === 'denied' || error.code === 'unauthorized'
  // Anyone can send requests without credentials, or beyond the limit of failed attempts.
  // A public route ignores the header, and its body has the secrets of a sign-in.
  const isPublic = request.routeOptions.config.role === 'public'
  const isAnonymous = isPublic || (!request.caller && request.headers.authorization === undefined)
  if (recorded.has(request) || isAnonymous || error.code === 'rate_limited') return
  if (!isChange && !isDenied) return
  // Only a forwarded request times out here, and the other peer may have carried it out.
  const outcome = error.code === 'timeout' ? 'failed' : 'refused'
  history.finish(history.identify(describe(request)), outcome, describeError(error))
}

function isDryRun({ body }: FastifyRequest): boolean {
  return (body as { dry_run?: unknown } | null | undefined)?.dry_run === true
}

function describe(request: FastifyRequest): Omit<AuditedRequest, 'key'> {
  const { method, routeOptions } = request
  const caller: Caller | undefined = request.caller
  return {
    actor: caller ? (caller.user ?? `token ${caller.token}`) : 'unknown',
    origin: caller?.via ? `peer ${caller.via}` : (request.ip ?? ''),
    operation: routeOptions.config.change ?? `${method} ${routeOptions.url ?? 'unknown route'}`,
    input: describeInput(request),
    ...(caller?.ancestor && { account: `token ${caller.ancestor}` }),
    prefix: caller?.prefix ?? null,
    project: caller?.project,
  }
}

/** Returns the inputs as JSON, without secrets and unset fields. */
function describeInput({ params, query, body, routeOptions }: FastifyRequest): string {
  const schemas = (routeOptions.schema ?? {}) as Record<string, Shape | undefined>
  const texts = Object.entries({ params, querystring: query, body }).map(([part, value]) =>
    JSON.stringify(withoutSecrets(value, [schemas[part] ?? {}]) ?? {}),
  )
  return redact(texts.filter(text => text !== '{}').join(' '))
}
