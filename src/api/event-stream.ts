// Implements GET /v1/events/stream, which streams cluster events as server-sent events. A client
// that reconnects with Last-Event-ID receives the events it missed, as far as the event log still
// holds them. The stream ends when its token is revoked or expires.
import type { ServerResponse } from 'node:http'
import type { FastifyReply, FastifyRequest } from 'fastify'
import { toShoalError } from '../common/errors.ts'
import type { EventRecord } from '../data/state.ts'
import { identifyCaller } from './access/guard.ts'
import { requireWithinProject } from './access/project-scope.ts'
import { eventStreamOperation, type NamingRequest } from './access/scope.ts'
import { eventHeartbeatMs } from './endpoints.ts'
import type { Services } from './services.ts'

const batchMax = 1000
/** A client with more unsent bytes is disconnected. This exceeds a replay of the whole log. */
const backlogBytesMax = 4 * 1024 * 1024

/**
 * Takes over the response and streams events until the client disconnects.
 * @throws ShoalError `no_cluster` if this peer is not a member of a cluster.
 */
export async function streamEvents(
  services: Services,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  services.requireCluster()
  await requireWithinProject(
    { services, caller: request.caller },
    eventStreamOperation,
    request as NamingRequest,
  )
  const startId = await findStartId(services, request)
  reply.hijack()
  // If the client has already disconnected, `close` will not fire again and the subscription would
  // leak.
  if (reply.raw.destroyed) return
  reply.raw.writeHead(200, {
    'content-type': 'text/event-stream',
    'cache-control': 'no-store',
    // Otherwise nginx, as a reverse proxy, holds the events back until its buffer is full.
    'x-accel-buffering': 'no',
  })
  reply.raw.write(': events of this cluster\n\n')
  follow(services, request, startId, reply.raw)
}

/** Sends the events after ID `after` whenever the state changes, with one fetch at a time. */
function follow(
  services: Services,
  request: FastifyRequest,
  after: number,
  response: ServerResponse,
): void {
  let lastSentId = after
  let isFetching = false
  let needsRefetch = false
  const write = (text: string) => {
    if (response.writableLength > backlogBytesMax) response.destroy()
    else response.write(text)
  }
  const sendNewEvents = async () => {
    needsRefetch = true
    if (isFetching) return
    isFetching = true
    while (needsRefetch && !response.destroyed) {
      needsRefetch = false
      try {
        const events = await services.events({
          after: lastSentId,
          limit: batchMax,
          prefix: request.caller.prefix,
        })
        await identifyCaller(services, request)
        for (const event of events) write(format(event))
        lastSentId = events.at(-1)?.id ?? lastSentId
      } catch (thrown) {
        // Other errors pass when the data process has restarted.
        if (toShoalError(thrown).code === 'unauthorized') response.destroy()
      }
    }
    isFetching = false
  }
  let cancelHeartbeat = services.clock.after(eventHeartbeatMs, function heartbeat() {
    cancelHeartbeat = services.clock.after(eventHeartbeatMs, heartbeat)
    write(':\n\n')
    void sendNewEvents()
  })
  const unsubscribe = services.onChange(() => void sendNewEvents())
  response.on('close', () => {
    unsubscribe()
    cancelHeartbeat()
  })
  void sendNewEvents()
}

/** Returns the ID after which to start: Last-Event-ID, or else the newest event. */
async function findStartId(services: Services, request: FastifyRequest): Promise<number> {
  const last = Number(request.headers['last-event-id'])
  if (Number.isInteger(last) && last >= 0) return last
  const events = await services.events({ after: 0, limit: batchMax })
  return events.at(-1)?.id ?? 0
}

function format(event: EventRecord): string {
  return `id: ${event.id}\nevent: ${event.severity}\ndata: ${JSON.stringify(event)}\n\n`
}
