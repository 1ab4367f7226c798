// Defines API routes and registers them with Fastify. A route combines the schemas that validate
// the request and serialize the reply with a handler whose types are derived from them.

import type { FastifyInstance, FastifyRequest } from 'fastify'
import type { Static, TSchema } from 'typebox'
import { ShoalError } from '../common/errors.ts'
import { isSnapshotName } from '../common/names.ts'
import type { Caller, Role } from '../common/roles.ts'
import type { ClusterState } from '../data/state.ts'
import { fixedNames, withFixedNames } from '../state/id-precondition.ts'
import { findSnapshot, findVolume } from '../state/lookups.ts'
import { audited } from './access/audit.ts'
import type { PeerChoice } from './access/forward.ts'
import { refuseChangeAtOldLevel, refuseQueryAtOldLevel } from './access/old-level.ts'
import { requireWithinProject } from './access/project-scope.ts'
import { withProjectView } from './access/project-view.ts'
import { throwIfTokenEnded } from './access/request-signal.ts'
import { refuseOnRestrictedClient } from './access/restricted-client.ts'
import { acceptsIfId, type NamingRequest, subjectsOf } from './access/scope.ts'
import { refuseSchedulingLabels, refuseSelectingLabels } from './access/scope-leaks.ts'
import { coerce } from './coerce.ts'
import { type Endpoint, keyHeader, parseEndpoint, risksHeader, shownHeader } from './endpoints.ts'
import { RepeatedRequests } from './repeated-requests.ts'
import { bodySchemaOf, withBounds } from './request-bounds.ts'
import { riskySchema } from './risks.ts'
import { withChanged, withPages } from './route-forms.ts'
import type { Services } from './services.ts'
import { shownCheckOf } from './shown-checks.ts'
import { fileOf, fileSchema } from './uploads.ts'

/** What a handler receives: the daemon's services and the validated request. */
export interface RouteInput<P, Q, B> {
  services: Services
  caller: Caller
  params: P
  query: Q
  body: B
  /** Whether the request accepts the risks of a route that `isRisky`. */
  acceptsRisks: boolean
  /** The body of a request to a route that `takesFile`. */
  file?: AsyncIterable<Buffer> | undefined
  /** Aborts when the client disconnects, its token ends, or the reply has been sent. */
  signal: AbortSignal
}

/** A route with path parameters `P`, query `Q`, body `B` and reply `R`. */
export interface Route<P = unknown, Q = unknown, B = unknown, R = unknown> {
  /** The HTTP method and path. After changing it, run `npm run fix` to update the client. */
  endpoint: Endpoint
  /** The OpenAPI summary. */
  summary: string
  /** The least role that may call the route. Default: `viewer` for GET, and otherwise `admin`. */
  role?: Role | 'public'
  /** Whether the route changes nothing although its method is not GET, so its calls are not audited. */
  isReadOnly?: boolean
  /**
   * Whether the route is frequent and destroys nothing, so the history records it only after it has
   * run.
   */
  onlyAdds?: boolean
  /**
   * Whether the data process creates another object for each request. An `Idempotency-Key` is then
   * recorded before the request, because it cannot be part of that commit.
   */
  createsInDataProcess?: boolean
  /** Whether the change has already been made. Such a request is not audited. */
  isRepeated?: (input: RouteInput<P, Q, B>) => Promise<boolean>
  /**
   * The route decrypts credentials, so a peer that is no voter forwards it to one. With `no_witness` they
   * are those of a backup target, so a witness does that too.
   */
  needsVoter?: boolean | 'no_witness'
  /** The largest body, if the usual limit is too small. */
  bodyBytesMax?: number
  /** Returns the name of the only peer that can run a request, so that other peers forward it there. */
  runsOn?: PeerChoice
  /** Whether the body is a file of any size. The handler reads it, and can first refuse the request. */
  takesFile?: boolean
  /** Whether the change can worsen existing volumes. Its handler then calls `checkRisks`. */
  isRisky?: boolean
  params?: TSchema
  query?: TSchema
  body?: TSchema
  reply?: TSchema
  /** Whether the route is available even if this peer is not a member of a cluster. */
  worksWithoutCluster: boolean
  /** The route changes something without first catching up with the leader, which may be unreachable. */
  worksWithoutQuorum?: boolean
  run: (input: RouteInput<P, Q, B>) => Promise<R>
}

interface Schemas<P, Q, B, R> {
  endpoint: Endpoint
  summary: string
  role?: Role
  isReadOnly?: boolean
  onlyAdds?: boolean
  createsInDataProcess?: boolean
  isRepeated?: (input: RouteInput<In<P>, In<Q>, In<B>>) => Promise<boolean>
  needsVoter?: boolean | 'no_witness'
  bodyBytesMax?: number
  runsOn?: PeerChoice
  takesFile?: boolean
  isRisky?: boolean
  params?: P
  query?: Q
  body?: B
  reply?: R
  worksWithoutCluster?: boolean
  worksWithoutQuorum?: boolean
}

type In<S> = S extends TSchema ? Static<S> : Record<string, never>
type Out<S> = S extends TSchema ? Static<S> : null

/**
 * Creates a route and infers the handler's types from the schemas. The handler of a route without a reply
 * schema returns null.
 */
export function define<
  P extends TSchema | undefined = undefined,
  Q extends TSchema | undefined = undefined,
  B extends TSchema | undefined = undefined,
  R extends TSchema | undefined = undefined,
>(
  schemas: Schemas<P, Q, B, R>,
  run: (input: RouteInput<In<P>, In<Q>, In<B>>) => Promise<Out<R>>,
): Route<In<P>, In<Q>, In<B>, Out<R>> {
  return { ...schemas, worksWithoutCluster: schemas.worksWithoutCluster ?? false, run } as Route<
    In<P>,
    In<Q>,
    In<B>,
    Out<R>
  >
}

/** What the handler of a route without authentication receives. `address` is that of the client. */
export interface PublicInput<B> {
  services: Services
  body: B
  address: string
}

/** Defines an API route that needs no token. It is neither forwarded nor audited. */
export function definePublic<R extends TSchema, B extends TSchema | undefined = undefined>(
  schemas: { endpoint: Endpoint; summary: string; body?: B; reply: R },
  run: (input: PublicInput<In<B>>) => Promise<Out<R>>,
): Route<In<undefined>, In<undefined>, In<B>, Out<R>> {
  return {
    ...schemas,
    role: 'public',
    isReadOnly: true,
    worksWithoutCluster: false,
    run: run as never,
  }
}

/** The largest body of a request to a public route, which anyone can send. */
const publicBodyBytesMax = 32 * 1024

/** Maps a table of routes to the request and reply types that a client sees. */
export type ContractOf<T> = {
  [K in keyof T]: T[K] extends Route<infer P, infer Q, infer B, infer R>
    ? { params: P; query: Q; body: B; reply: R }
    : never
}

/** Routes by endpoint name, with their types erased. */
export type RouteTable = Record<string, Route<never, never, never, unknown>>

/** Registers each route of `table` under its endpoint's method and path. */
export function register(app: FastifyInstance, table: RouteTable, services: Services): void {
  const repeated = new RepeatedRequests(services.cluster)
  for (const [name, declared] of Object.entries(table) as [string, Route][]) {
    const { method, path } = parseEndpoint(declared.endpoint)
    const route = servedForm(name, declared)
    const role = route.role ?? (method === 'GET' ? 'viewer' : 'admin')
    const isChange = method !== 'GET' && !route.isReadOnly
    app.route({
      method,
      url: path,
      bodyLimit: role === 'public' ? publicBodyBytesMax : route.bodyBytesMax,
      config: {
        role,
        operation: name,
        needsVoter: route.needsVoter ?? false,
        runsOn: route.runsOn,
        takesFile: route.takesFile ?? false,
        ...(isChange ? { change: name } : {}),
      },
      schema: {
        operationId: name,
        summary: route.summary,
        tags: [name.split('.')[0]!],
        'x-role': role,
        ...(role === 'public' && { security: [] }),
        ...(route.params ? { params: withBounds(route.params) } : {}),
        ...(route.query ? { querystring: withBounds(route.query) } : {}),
        ...(route.body ? { body: bodySchemaOf(route.body) } : {}),
        ...(route.takesFile && fileSchema),
        ...(route.isRisky && riskySchema),
        response: { 200: route.reply ?? { type: 'null' } },
      },
      preValidation: async request => {
        if (route.body) request.body ??= {}
        if (method !== 'GET') rejectUndeclaredInput(route, request)
        coerce(route.params, request.params)
        coerce(route.query, request.query)
      },
      handler: async request => {
        if (role === 'public') return runPublic(route, services, request)
        throwIfTokenEnded(request)
        if (!route.worksWithoutCluster) {
          services.requireCluster()
          await refuseOnRestrictedClient(services, name)
          if (!isChange) await refuseQueryAtOldLevel(services.cluster, name)
        }
        const { caller, body } = request
        await requireWithinProject({ services, caller }, name, request as NamingRequest)
        refuseSelectingLabels(caller, body)
        refuseSchedulingLabels(body)
        const input = inputOf(route, services, request)
        try {
          const result = await (isChange
            ? runChange(route, input, request, repeated)
            : runQuery(route, input))
          return result ?? null
        } catch (thrown) {
          // The error of interrupted work does not name the cause.
          throwIfTokenEnded(request)
          throw thrown
        }
      },
    })
  }
}

/** Returns a route with the parameters and fields that all routes of its kind have. */
export function servedForm(name: string, declared: Route): Route {
  const route = withProjectView(name, declared)
  if (parseEndpoint(route.endpoint).method === 'GET') return withPages(route)
  const guarded = acceptsIfId(name) ? withIfId(route) : route
  return route.isReadOnly ? guarded : withChanged(guarded)
}

type AnyInput = RouteInput<unknown, unknown, unknown>

function inputOf({ takesFile }: Route, services: Services, request: FastifyRequest): AnyInput {
  const { caller, params, query, body, headers, ended: signal } = request
  const file = takesFile ? fileOf(request) : undefined
  const acceptsRisks = headers[risksHeader] === 'yes'
  return { services, caller, params, query, body: body ?? {}, file, acceptsRisks, signal }
}

const ifIdSchema = {
  type: 'integer',
  minimum: 1,
  description: 'fail with `not_found` unless the first volume or snapshot named has this ID',
}

/** Adds the query parameter `if_id` to a route that changes a volume or a snapshot. */
function withIfId(route: Route): Route {
  const declared = (route.query as { properties?: object } | undefined)?.properties
  const query = { ...route.query, type: 'object', properties: { ...declared, if_id: ifIdSchema } }
  return { ...route, query }
}

/**
 * Runs a change in which each name of a volume or a snapshot means one object. Its first commit looks
 * the names up again, so that it cannot act on a volume that has been renamed or deleted meanwhile, or
 * on another object than a person was shown.
 */
function runWithFixedNames(
  route: Route,
  input: AnyInput,
  request: FastifyRequest,
  needsQuorum: boolean,
) {
  const operation = request.routeOptions.config.operation!
  const checkShown = shownCheckOf(request.headers[shownHeader], input.caller)
  const { if_id: id } = input.query as { if_id?: number }
  const expected: [string, number][] =
    id === undefined ? [] : [[subjectsOf(operation, input as NamingRequest)[0]!, id]]
  // Some handlers leave the lookup to the data process, so it also precedes them.
  const lookUp = (state: ClusterState) => {
    checkShown?.(state)
    for (const name of fixedNames()) (isSnapshotName(name) ? findSnapshot : findVolume)(state, name)
  }
  const run = () => route.run(input)
  const isChecked = needsQuorum || id !== undefined || checkShown !== undefined
  return withFixedNames(
    expected,
    isChecked ? () => input.services.cluster.provided(lookUp, run) : run,
  )
}

function runPublic(route: Route, services: Services, { body, ip }: FastifyRequest) {
  services.requireCluster()
  const input: PublicInput<unknown> = { services, body: body ?? {}, address: ip ?? '' }
  return route.run(input as never)
}

/**
 * Runs a read-only request on this peer's copy of the cluster state. If an object is missing, it
 * checks whether that has just been created.
 */
async function runQuery(route: Route, input: AnyInput): Promise<unknown> {
  const { current } = input.query as { current?: unknown }
  if (current === true) await input.services.cluster.catchUp()
  try {
    return await route.run(input)
  } catch (thrown) {
    if (!(thrown instanceof ShoalError && thrown.code === 'not_found')) throw thrown
    await input.services.cluster.tryCatchUp()
    return route.run(input)
  }
}

/**
 * Runs a request that changes something. It first brings this peer's copy of the cluster state up
 * to date, because handlers resolve names in that copy and then act on IDs.
 */
async function runChange(
  route: Route,
  input: AnyInput,
  request: FastifyRequest,
  repeated: RepeatedRequests,
): Promise<unknown> {
  const needsQuorum = !route.worksWithoutCluster && !route.worksWithoutQuorum
  if (needsQuorum) {
    await input.services.cluster.catchUp()
    // The token was authenticated against a state that may have lacked its revocation.
    await input.services.tokens.requireValid(input.caller)
    await refuseChangeAtOldLevel(input.services.cluster, request.routeOptions.config.operation!)
  }
  if (await route.isRepeated?.(input)) return { changed: false }
  const isLoggedAhead = needsQuorum && !route.onlyAdds
  const key = request.headers[keyHeader]
  const { caller, params, query, body } = input
  const { createsInDataProcess = false } = route
  const content = [route.endpoint, params, query, body]
  const run = () => runWithFixedNames(route, input, request, needsQuorum)
  const once =
    needsQuorum && typeof key === 'string'
      ? () => repeated.once({ key, caller, content, createsInDataProcess }, run)
      : run
  return audited(input.services, request, isLoggedAhead, once)
}

/**
 * Rejects input that no schema of `route` would validate. Otherwise a deletion with `dry_run` would
 * be carried out, and such input could suppress or crowd out the audit record.
 */
function rejectUndeclaredInput(route: Route, { query, body }: FastifyRequest): void {
  const declared = (route.query as { properties?: object } | undefined)?.properties ?? {}
  const parameter = Object.keys(query as object).find(key => !Object.hasOwn(declared, key))
  const hasStrayBody = !route.body && Object.keys(body ?? {}).length > 0
  if (parameter === undefined && !hasStrayBody) return
  const message = hasStrayBody ? 'this route takes no body' : `unknown query parameter ${parameter}`
  throw new ShoalError('bad_request', message, {
    next: 'GET /v1/openapi.json describes the schema',
  })
}
