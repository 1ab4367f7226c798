// Authenticates and authorizes every request before its body is read. A client of the unix socket
// has passed the socket's file permissions and is an administrator; a client of the TLS listener
// needs a token. A route that declares no role is reserved for administrators.
import { TLSSocket } from 'node:tls'
import type { FastifyInstance, FastifyReply, FastifyRequest } from 'fastify'
import { ShoalError } from '../../common/errors.ts'
import { type Caller, type Role, requireRole } from '../../common/roles.ts'
import { innerCallerOf } from '../inner-client.ts'
import type { Services } from '../services.ts'
import { FailedAttempts } from './failed-attempts.ts'
import { signalOf } from './request-signal.ts'
import { isSharedWithMirrors, requireScopedOperation } from './scope.ts'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** The least role that may use the route. A `public` route needs no token. */
    role?: Role | 'public'
    /** The name of a typed route. */
    operation?: string
  }
  interface FastifyRequest {
    /** The authenticated sender. It is not set on public routes. */
    caller: Caller
  }
}

/** The steps of sign-ins that one address may take per window. `shoal login` needs twelve. */
export const signInStepsMax = 120

/**
 * Installs the checks of authentication and roles for all routes. Call it before registering
 * routes.
 */
export function guardRoutes(app: FastifyInstance, services: Services): void {
  const failures = new FailedAttempts(services.clock)
  const signInSteps = new FailedAttempts(services.clock, signInStepsMax)
  app.decorateRequest('caller')
  app.decorateRequest('ended')
  app.addHook('onRequest', async (request, reply) => {
    reply.header('x-content-type-options', 'nosniff')
    const { config, url } = request.routeOptions
    const required = request.is404 ? 'viewer' : (config.role ?? 'admin')
    if (required === 'public' && config.operation === undefined) return
    reply.header('cache-control', 'no-store')
    if (required === 'public') return limitSignIn(signInSteps, request, reply)
    request.caller = await identifyCaller(services, request).catch(thrown => {
      if (!(thrown instanceof ShoalError) || thrown.code !== 'unauthorized') throw thrown
      throw countFailure(failures, request, reply, thrown)
    })
    if (!isSharedWithMirrors(request.caller, config.operation))
      requireRole(request.caller, required, `${request.method} ${url}`)
    if (!request.is404)
      requireScopedOperation(request.caller, config.operation, `${request.method} ${url}`)
    request.ended = signalOf(services, request, reply)
    // An operation may take hours without any traffic.
    if (!innerCallerOf(request)) request.raw.socket.setTimeout(0)
  })
}

/**
 * Returns the sender of a request.
 * @throws ShoalError `unauthorized` if a remote request has no valid credentials.
 */
export async function identifyCaller(services: Services, request: FastifyRequest): Promise<Caller> {
  const inner = innerCallerOf(request)
  if (inner) return inner
  const { socket, headers } = request.raw
  if (!(socket instanceof TLSSocket))
    return {
      token: null,
      tokenHash: null,
      ancestor: null,
      user: await services.localUser(socket),
      role: 'admin',
      prefix: null,
      via: null,
    }
  const [, scheme, credentials = ''] = /^(\w+) +(\S+)$/.exec(headers.authorization ?? '') ?? []
  if (scheme?.toLowerCase() === 'bearer') return services.tokens.authenticate(credentials)
  if (scheme === 'Peer' && !socket.destroyed)
    return services.forwarder.authenticate(credentials, socket)
  throw new ShoalError('unauthorized', 'this request needs a token', {
    next: 'sign in with shoal login, set SHOAL_TOKEN, or send the header "Authorization: Bearer TOKEN"; to create a token on a peer: shoal token create NAME --role ROLE',
  })
}

/**
 * Refuses an address that has taken too many steps of sign-ins. Each step but the first query makes
 * this peer contact the provider for an anonymous client.
 */
function limitSignIn(steps: FailedAttempts, request: FastifyRequest, reply: FastifyReply): void {
  const waitS = request.method === 'POST' ? steps.record(request.ip) : 0
  if (waitS === 0) return
  reply.header('connection', 'close').header('retry-after', waitS)
  throw new ShoalError('rate_limited', 'too many sign-ins from this address', {
    next: `retry in ${waitS} s`,
  })
}

/**
 * Returns the error for a request that failed to authenticate. Valid tokens are never limited, so
 * that one client cannot lock out the others that share its address.
 */
function countFailure(
  failures: FailedAttempts,
  request: FastifyRequest,
  reply: FastifyReply,
  error: ShoalError,
): ShoalError {
  // Closing the connection discards the body instead of reading it.
  reply.header('connection', 'close').header('www-authenticate', 'Bearer')
  if (request.headers.authorization === undefined) return error
  const waitS = failures.record(request.ip)
  if (waitS === 0) {
    request.log.warn({ address: request.ip }, `rejected an API request: ${error.message}`)
    return error
  }
  reply.header('retry-after', waitS)
  return new ShoalError('rate_limited', 'too many failed attempts from this address', {
    why: error.message,
    next: `check the token, and retry in ${waitS} s`,
  })
}
