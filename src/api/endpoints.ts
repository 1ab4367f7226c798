// Looks up the HTTP method and path of an API endpoint by its name. The client reads them from a table
// that is generated from the routes, so that the CLI does not have to load the routes and their schemas.
import { endpoints } from './generated/endpoints.ts'

/** An HTTP method and a path, which may contain `:name` placeholders. */
export type Endpoint = `${'GET' | 'POST' | 'DELETE'} /v1/${string}`

/** The name of an endpoint, such as `volume.create`. It is also the OpenAPI operation ID. */
export type EndpointName = keyof typeof endpoints

/** Splits an endpoint into its method and its path. */
export function parseEndpoint(text: Endpoint): { method: 'GET' | 'POST' | 'DELETE'; path: string } {
  const [method, path] = text.split(' ')
  return { method: method as 'GET' | 'POST' | 'DELETE', path: path! }
}

/** Returns the method and path of the endpoint `name`. */
export function endpoint(name: EndpointName): ReturnType<typeof parseEndpoint> {
  return parseEndpoint(endpoints[name])
}

/** Fills in the placeholders of `path` and appends the query. */
export function fillPath(
  path: string,
  input: { params?: unknown; query?: Record<string, unknown>; ifId?: number | undefined },
): string {
  const params = (input.params ?? {}) as Record<string, unknown>
  const filled = path.replace(/:(\w+)/g, (_, key: string) =>
    encodeURIComponent(String(params[key])),
  )
  const query = new URLSearchParams()
  for (const [key, values] of Object.entries({ ...input.query, if_id: input.ifId }))
    for (const value of [values].flat()) if (value !== undefined) query.append(key, String(value))
  return query.size === 0 ? filled : `${filled}?${query}`
}

/** Returns true if the endpoint is read-only and waits for nothing but the data process. */
export function isQuickRead(name: EndpointName): boolean {
  // Scanning the machine's block devices can block on a hung disk. The others wait for the stores.
  const slow: EndpointName[] = ['disk.scan', 'snapshot.diff', 'snapshot.digest', 'backup.list']
  return (endpoint(name).method === 'GET' || name === 'identity.list') && !slow.includes(name)
}

/** The request header that names the peer which should run the request. */
export const peerHeader = 'shoal-peer'

/** The header with which a client can repeat a request safely (`repeated-requests.ts`). */
export const keyHeader = 'idempotency-key'

/** The path of the stream of server-sent events. */
export const eventStreamPath = '/v1/events/stream'

/** The interval at which the event stream sends a comment, so that clients detect a dead peer. */
export const eventHeartbeatMs = 15_000

/** The media type of an uploaded file. */
export const fileType = 'application/octet-stream'

/** The header by which a request accepts that it worsens existing volumes. Its value is `yes`. */
export const risksHeader = 'shoal-accept-risks'

/** The header that lists the objects which a person was shown (`shown-objects.ts`). */
export const shownHeader = 'shoal-shown'
