// Generates the OpenAPI document from the routes, and adds what all of them share: authentication,
// the header that selects a peer, and the format of errors.
import swagger from '@fastify/swagger'
import type { FastifyInstance } from 'fastify'
import { errorKinds } from '../common/errors.ts'

const description =
  'The REST API of a Shoal peer, on its unix socket and over TLS. `x-role` is the least role that ' +
  'an operation requires: viewer, operator or admin. A public one and the unix socket need no token.'

const problem = {
  type: 'object',
  required: ['code', 'message', 'why', 'hint', 'status', 'data'],
  properties: {
    code: { type: 'string', enum: Object.keys(errorKinds) },
    message: { type: 'string' },
    why: { type: ['string', 'null'], description: 'the cause' },
    hint: { type: ['string', 'null'], description: 'the next step' },
    status: { type: 'integer' },
    data: { type: ['object', 'null'] },
  },
}

const components = {
  securitySchemes: { token: { type: 'http', scheme: 'bearer' } },
  parameters: {
    peer: {
      name: 'Shoal-Peer',
      in: 'header',
      description: 'the name of the peer that runs the request; default: the one that receives it',
      schema: { type: 'string' },
    },
  },
  responses: {
    problem: { description: 'Error', content: { 'application/problem+json': { schema: problem } } },
  },
}

interface Operation {
  parameters?: object[]
  responses: Record<string, object>
}

/** Provides `app.swagger()`. Call it before registering routes. */
export async function describeRoutes(app: FastifyInstance, version: string): Promise<void> {
  await app.register(swagger, {
    openapi: { openapi: '3.1.0', info: { title: 'Shoal', version, description } },
    transformObject: document => {
      const generated = 'openapiObject' in document ? document.openapiObject : {}
      const paths = Object.values(generated.paths ?? {}) as Record<string, Operation>[]
      for (const operation of paths.flatMap(path => Object.values(path))) {
        operation.parameters = [
          ...(operation.parameters ?? []),
          { $ref: '#/components/parameters/peer' },
        ]
        operation.responses.default = { $ref: '#/components/responses/problem' }
      }
      return { ...generated, components, security: [{ token: [] }] } as typeof generated
    },
  })
}
