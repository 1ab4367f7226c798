// Passes an authorized request with the header `Shoal-Peer: NAME` on to that peer, and relays the
// response. The other peer authorizes, validates and records the request again for the same caller.

import type { FastifyInstance } from 'fastify'
import { ShoalError } from '../../common/errors.ts'
import type { ClusterState } from '../../data/state.ts'
import { eventStreamPath, keyHeader, peerHeader, risksHeader, shownHeader } from '../endpoints.ts'
import type { Services } from '../services.ts'
import { throwIfTokenEnded } from './request-signal.ts'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** Whether only a voter can run this request, so that other peers forward it to one. */
    needsVoter?: boolean | 'no_witness'
    runsOn?: PeerChoice | undefined
  }
}

/** Returns the name of the peer for a request with these path parameters, which are not validated yet. */
export type PeerChoice = (
  state: ClusterState,
  params: Record<string, string>,
  services: Services,
) => string | undefined | Promise<string | undefined>

/** Installs the forwarding. Call it after `guardRoutes` and before registering routes. */
export function forwardRequests(app: FastifyInstance, services: Services): void {
  app.addHook('preValidation', async (request, reply) => {
    const { headers, routeOptions, method, url, caller } = request
    const needsVoter = routeOptions.config.needsVoter && caller.via === null
    const opensTarget = routeOptions.config.needsVoter === 'no_witness'
    const { runsOn, takesFile } = routeOptions.config
    const choose = async () => {
      if (needsVoter) return services.voterToAsk(opensTarget)
      if (!runsOn || caller.via !== null) return undefined
      services.requireCluster()
      return runsOn(
        await services.cluster.state(),
        request.params as Record<string, string>,
        services,
      )
    }
    const peer = headers[peerHeader] ?? (await choose())
    // All peers stream the same events, and only this one would notice a revoked token.
    const isServedHere =
      routeOptions.config.role === 'public' || routeOptions.url === eventStreamPath
    if (typeof peer !== 'string' || isServedHere) return
    services.requireCluster()
    if (takesFile) {
      const { name } = await services.peers.show(peer)
      if (name === (await services.membership.show()).peer) return
      throw new ShoalError('bad_request', 'an upload cannot be forwarded to another peer', {
        next: 'send it to the address of that peer',
      })
    }
    const body = request.body === undefined ? undefined : JSON.stringify(request.body)
    throwIfTokenEnded(request)
    const signal = request.ended
    const passed = [keyHeader, risksHeader, shownHeader].flatMap(name => {
      const value = headers[name]
      return typeof value === 'string' ? [[name, value]] : []
    })
    const response = await services.forwarder.send(peer, {
      method,
      url,
      body,
      caller,
      signal,
      headers: Object.fromEntries(passed),
    })
    if (response === null) return
    const type = response.headers['content-type'] ?? 'application/json'
    return reply.code(response.statusCode!).type(type).send(response)
  })
}
