// Passes an authorized request with the header `Shoal-Peer: NAME` on to that peer, and relays the
// response. The other peer authorizes, validates and records the request again for the same caller.
import type { FastifyInstance } from 'fastify'
import { eventStreamPath, keyHeader, peerHeader } from '../endpoints.ts'
import type { Services } from '../services.ts'
import { throwIfTokenEnded } from './request-signal.ts'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** Whether only a voter can run this request, so that other peers forward it to one. */
    needsVoter?: boolean | 'no_witness'
  }
}

/** Installs the forwarding. Call it after `guardRoutes` and before registering routes. */
export function forwardRequests(app: FastifyInstance, services: Services): void {
  app.addHook('preValidation', async (request, reply) => {
    const { headers, routeOptions, method, url, caller } = request
    const needsVoter = routeOptions.config.needsVoter && caller.via === null
    const opensTarget = routeOptions.config.needsVoter === 'no_witness'
    const peer =
      headers[peerHeader] ?? (needsVoter ? await services.sites.voterToAsk(opensTarget) : undefined)
    // All peers stream the same events, and only this one would notice a revoked token.
    const isServedHere =
      routeOptions.config.role === 'public' || routeOptions.url === eventStreamPath
    if (typeof peer !== 'string' || isServedHere) return
    services.requireCluster()
    const body = request.body === undefined ? undefined : JSON.stringify(request.body)
    throwIfTokenEnded(request)
    const signal = request.ended
    const key = headers[keyHeader]
    const passed = typeof key === 'string' ? { headers: { [keyHeader]: key } } : {}
    const response = await services.forwarder.send(peer, {
      method,
      url,
      body,
      caller,
      signal,
      ...passed,
    })
    if (response === null) return
    const type = response.headers['content-type'] ?? 'application/json'
    return reply.code(response.statusCode!).type(type).send(response)
  })
}
