// Implements GET /v1/events, which streams cluster events as server-sent events. A client that
// reconnects with Last-Event-ID receives the events it missed, as far as the event log still holds
// them.
import type { FastifyReply, FastifyRequest } from 'fastify'
import type { EventRecord } from '../data/state.ts'
import type { Services } from './services.ts'

const batchMax = 1000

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
  const startId = await findStartId(services, request)
  reply.hijack()
  // If the client has already disconnected, `close` will not fire again and the subscription would
  // leak.
  if (reply.raw.destroyed) return
  reply.raw.writeHead(200, {
    'content-type': 'text/event-stream',
    'cache-control': 'no-store',
  })
  reply.raw.write(': events of this cluster\n\n')
  follow(
    services,
    startId,
    text => reply.raw.write(text),
    stop => reply.raw.on('close', stop),
  )
}

/** Sends the events after ID `after` whenever the state changes, with one fetch at a time. */
function follow(
  services: Services,
  after: number,
  write: (text: string) => void,
  onClose: (stop: () => void) => void,
): void {
  let lastSentId = after
  let isFetching = false
  let needsRefetch = false
  const sendNewEvents = async () => {
    if (isFetching) {
      needsRefetch = true
      return
    }
    isFetching = true
    do {
      needsRefetch = false
      const events = await services.events({ after: lastSentId, limit: batchMax }).catch(() => [])
      for (const event of events) write(format(event))
      lastSentId = events.at(-1)?.id ?? lastSentId
    } while (needsRefetch)
    isFetching = false
  }
  const stop = services.onChange(() => void sendNewEvents())
  onClose(stop)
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
