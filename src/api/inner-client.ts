// Lets the daemon call its own API on behalf of a caller, as it does for a cluster file. Each such request
// passes the same checks as one of that caller, is forwarded like one, and has its entry in the history.
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { fromProblem, ShoalError } from '../common/errors.ts'
import { systemRandom } from '../common/random.ts'
import type { Caller } from '../common/roles.ts'
import type { Api } from './client.ts'
import { endpoint, fillPath, peerHeader } from './endpoints.ts'

const ticketHeader = 'shoal-inner-request'

/** The callers of the inner requests that are running, by a random ticket that never leaves this process. */
const callers = new Map<string, Caller>()

/** Returns a client whose requests `app` runs for `caller`, on this peer or on `peer`. */
export function innerClient(app: FastifyInstance, caller: Caller, peer?: string): Api {
  return {
    onPeer: name => innerClient(app, caller, name),
    call: async (name, input = {}) => {
      const { method, path } = endpoint(name)
      const ticket = systemRandom.hex(16)
      callers.set(ticket, { ...caller, via: null })
      try {
        const reply = await app.inject({
          method,
          url: fillPath(path, input),
          remoteAddress: 'cluster file',
          headers: { [ticketHeader]: ticket, ...(peer !== undefined && { [peerHeader]: peer }) },
          ...(input.body !== undefined && { payload: input.body as object }),
        })
        if (reply.statusCode >= 400) throw fromProblem(reply.json())
        return reply.json()
      } finally {
        callers.delete(ticket)
      }
    },
  }
}

/**
 * Returns the caller of an inner request, or undefined for any other request.
 * @throws ShoalError `unauthorized` if a request only claims to be one.
 */
export function innerCallerOf({ headers }: FastifyRequest): Caller | undefined {
  const ticket = headers[ticketHeader]
  if (ticket === undefined) return undefined
  const caller = callers.get(String(ticket))
  if (caller) return caller
  throw new ShoalError('unauthorized', `the header ${ticketHeader} is reserved`)
}
