// Builds the REST API server of the control process. Besides the typed routes it serves the OpenAPI
// document, the event stream, health probes, metrics and the web console. All errors are sent as
// application/problem+json.

import fastify, {
  type FastifyBaseLogger,
  type FastifyError,
  type FastifyInstance,
  type FastifyReply,
} from 'fastify'
import { ShoalError, toProblem, toShoalError } from '../common/errors.ts'
import { answerUnparsable } from '../common/unparsable-requests.ts'
import { auditRefusal } from './access/audit.ts'
import { forwardRequests } from './access/forward.ts'
import { guardRoutes } from './access/guard.ts'
import { eventStreamOperation } from './access/scope.ts'
import { serveConsole } from './console-files.ts'
import { routes } from './contract.ts'
import { eventStreamPath } from './endpoints.ts'
import { streamEvents } from './event-stream.ts'
import { innerClient } from './inner-client.ts'
import { compileSchemasLazily } from './lazy-schemas.ts'
import { describeRoutes, openApiDocument } from './openapi/document.ts'
import { bodyBytesMax, readInput } from './request-input.ts'
import { describeViolation } from './request-validation.ts'
import { type RouteTable, register } from './route.ts'
import type { Services } from './services.ts'
import { acceptFiles, wrongTypeError } from './uploads.ts'

const metricsType = 'text/plain; version=0.0.4; charset=utf-8'

/**
 * Creates the server without listening. `version` appears in the OpenAPI document. Every operation waits
 * for `started`, but the probes, the metrics and the console's files do not.
 */
export async function createServer(
  services: Services,
  version: string,
  log?: FastifyBaseLogger,
  started?: Promise<void>,
): Promise<FastifyInstance> {
  const app: FastifyInstance = fastify({
    bodyLimit: bodyBytesMax,
    // The default of 100 characters is too short for VOLUME@SNAPSHOT.
    routerOptions: { maxParamLength: 255 },
    // Request logging would account for most of an idle peer's work.
    logController: new fastify.LogController({ disableRequestLogging: true }),
    forceCloseConnections: true,
    clientErrorHandler: answerUnparsable,
    frameworkErrors: (error, _request, reply) => void sendProblem(reply, fromFastify(error)),
    ...(log ? { loggerInstance: log } : {}),
  })
  compileSchemasLazily(app)
  acceptFiles(app)
  app.addHook('onRequest', async ({ routeOptions }) => {
    if (routeOptions.config.operation !== undefined) await started
  })
  guardRoutes(app, services)
  readInput(app)
  forwardRequests(app, services)
  app.setErrorHandler((error: FastifyError, request, reply) => {
    const converted =
      error.code === 'FST_ERR_CTP_INVALID_MEDIA_TYPE'
        ? wrongTypeError(request)
        : fromFastify(error, request.routeOptions.bodyLimit)
    if (converted.code === 'internal' || 'syscall' in error)
      request.log.error({ err: error, route: request.routeOptions.url })
    auditRefusal(services, request, converted)
    return sendProblem(reply, converted)
  })
  app.setNotFoundHandler((request, reply) => {
    const error = new ShoalError('not_found', `no such route: ${request.method} ${request.url}`, {
      next: 'GET /v1/openapi.json lists all routes',
      data: { unknown_route: true },
    })
    return sendProblem(reply, error)
  })
  await describeRoutes(app, version)
  await app.register(async scope => {
    register(scope, routes as unknown as RouteTable, services)
    registerUntypedRoutes(scope, services)
    serveConsole(scope)
  })
  // The document is also generated without any services.
  services.clusterFiles?.connect(caller => innerClient(app, caller))
  return app
}

function sendProblem(reply: FastifyReply, error: ShoalError): FastifyReply {
  return reply.code(error.status).type('application/problem+json').send(toProblem(error))
}

const eventStreamSchema = {
  operationId: eventStreamOperation,
  summary: 'Stream events as server-sent events; Last-Event-ID resumes after that event',
  tags: ['event'],
  'x-role': 'viewer',
  response: { 200: { content: { 'text/event-stream': { schema: { type: 'string' } } } } },
}

function registerUntypedRoutes(app: FastifyInstance, services: Services): void {
  const hidden = { schema: { hide: true }, config: { role: 'viewer' } } as const
  const probe = { ...hidden, config: { role: 'public' } } as const
  const config = { ...hidden.config, operation: eventStreamOperation }
  const stream = { config, schema: eventStreamSchema, exposeHeadRoute: false }
  app.get('/v1/openapi.json', hidden, async ({ query }) =>
    openApiDocument(app, (query as { all?: string }).all === 'true'),
  )
  app.get(eventStreamPath, stream, (request, reply) => streamEvents(services, request, reply))
  app.get('/healthz', probe, async () => ({ status: 'ok' }))
  // It needs a token, because computing the status takes time and reveals failures.
  app.get('/healthz/cluster', hidden, async (_request, reply) => {
    services.requireCluster()
    const { health, reasons } = await services.status()
    const errors = new Set(reasons.filter(one => one.severity === 'error').map(one => one.code))
    return reply.code(health === 'error' ? 503 : 200).send({ status: health, errors: [...errors] })
  })
  app.get('/readyz', probe, async (_request, reply) => {
    const isReady = services.isReady()
    return reply.code(isReady ? 200 : 503).send({ status: isReady ? 'ok' : 'starting' })
  })
  app.get('/metrics', hidden, async (_request, reply) =>
    reply.type(metricsType).send(await services.metrics()),
  )
}

function fromFastify(error: FastifyError, bodyLimit = bodyBytesMax): ShoalError {
  if (error instanceof ShoalError) return error
  if (error.code === 'FST_ERR_CTP_BODY_TOO_LARGE')
    return new ShoalError('too_large', `the request body exceeds ${bodyLimit} bytes`)
  if (error.validation || (error.statusCode !== undefined && error.statusCode < 500)) {
    const invalid = error.validation?.[0] && describeViolation(error.validation[0])
    return new ShoalError('bad_request', invalid?.message ?? error.message, {
      why: 'the request does not match the schema of this route',
      next: 'GET /v1/openapi.json describes the schema',
      data: invalid ? { invalid_field: invalid.field, field_fault: invalid.fault } : null,
    })
  }
  const placement = error as unknown as { name: string; hint?: string }
  if (placement.name === 'PlacementError')
    return new ShoalError('conflict', error.message, { next: placement.hint ?? null })
  return toShoalError(error)
}
