// Generates the OpenAPI document from the routes, and adds what all of them share: authentication,
// the header that selects a peer, and the format of errors.

import swagger from '@fastify/swagger'
import type { FastifyInstance } from 'fastify'
import { errorKinds } from '../../common/errors.ts'
import { fileType } from '../endpoints.ts'
import { Models, pascalCase, type Schema } from './models.ts'

const description =
  'The REST API of a Shoal peer, on its unix socket and over TLS. `x-role` is the least role that ' +
  'an operation requires: viewer, operator or admin. A public one and the unix socket need no token.'

/** The operations that only the complete document has. A program that drives Shoal needs none of them. */
const unlisted = [
  // The protocol between two clusters.
  /^(replica|channel)\./,
  // The dialogs of the console. A program sends a whole schedule, and reads a refusal during its upload.
  /^(import\.check|named_schedule\.change)$/,
  // The protocol between the peers that record the trends.
  /^trend\.periods$/,
  // The steps of `shoal login`, `qualify`, `snapshot send` and `backup restore --cluster`.
  /^(sign_in|qualify|transfer|cluster_restore)\./,
  /^(backup_target\.configuration|mirror\.adopt|disk\.check_add|\w+\.compare(_\w+)?)$/,
  // What the prompts and the pages of the console are made of.
  /^(identity\.list|volume\.(search|snapshots|redundancy)|trend\.tasks|cluster\.(map|tree))$/,
  // Diagnosis and disaster recovery, whose results a person must judge.
  /^(doctor\.show|config\.show|slow\.list|trend\.minute|volume\.(bench|layout)|\w+\.recover(_from_disks)?)$/,
]

const problem: Schema = {
  type: 'object',
  required: ['code', 'message', 'why', 'hint', 'status', 'data'],
  properties: {
    code: { type: 'string', enum: Object.keys(errorKinds) },
    message: { type: 'string' },
    why: { type: ['string', 'null'], description: 'the cause' },
    hint: { type: ['string', 'null'], description: 'the next step' },
    status: { type: 'integer' },
    data: { description: 'an object with details, or null' },
  },
}

const peerParameter = {
  name: 'Shoal-Peer',
  in: 'header',
  description: 'the name of the peer that runs the request; default: the one that receives it',
  schema: { type: 'string' },
}

const risksParameter = {
  name: 'Shoal-Accept-Risks',
  in: 'header',
  description:
    '`yes` accepts that the change worsens existing volumes, as `risks` in its plan says',
  schema: { type: 'string' },
}

const fileBody = {
  required: true,
  content: { [fileType]: { schema: { type: 'string', format: 'binary' } } },
}

interface Message {
  content?: Record<string, { schema: Schema }>
}

interface Operation {
  operationId: string
  parameters?: ({ schema: Schema } | { $ref: string })[]
  requestBody?: Message
  responses: Record<string, Message | { $ref: string }>
}

/** The parts of an OpenAPI document that this module writes. */
export interface OpenApiDocument {
  paths: Record<string, Record<string, Operation>>
  components: { schemas: Record<string, Schema> }
}

/** Collects the schemas of the routes for `openApiDocument`. Call it before registering routes. */
export async function describeRoutes(app: FastifyInstance, version: string): Promise<void> {
  await app.register(swagger, {
    openapi: { openapi: '3.1.0', info: { title: 'Shoal', version, description } },
  })
}

/** Returns the document of the routes. With `isComplete`, it also has those of Shoal's own programs. */
export function openApiDocument(app: FastifyInstance, isComplete: boolean): OpenApiDocument {
  const collected = app.swagger() as unknown as OpenApiDocument
  const models = new Models()
  const paths: OpenApiDocument['paths'] = {}
  for (const [path, methods] of Object.entries(collected.paths)) {
    for (const [method, operation] of Object.entries(methods)) {
      if (!isComplete && unlisted.some(one => one.test(operation.operationId))) continue
      paths[path] = { ...paths[path], [method]: describeOperation(operation, models) }
    }
  }
  const schema = models.refer(problem, { name: 'Problem', isRequest: false })
  const components = {
    securitySchemes: { token: { type: 'http', scheme: 'bearer' } },
    parameters: { peer: peerParameter, risks: risksParameter },
    responses: {
      problem: { description: 'Error', content: { 'application/problem+json': { schema } } },
    },
    schemas: models.all(),
  }
  return { ...collected, paths, components, ...{ security: [{ token: [] }] } }
}

function describeOperation(operation: Operation, models: Models): Operation {
  const { operationId, parameters = [], requestBody, responses } = operation
  const request = { name: `${pascalCase(operationId)}Request`, isRequest: true }
  const reply = { name: `${pascalCase(operationId)}Reply`, isRequest: false }
  const named = (message: Message, place: typeof request): Message => {
    const types = Object.entries(message.content ?? {})
    const content = types.map(([type, { schema }]) => [
      type,
      { schema: models.refer(schema, place) },
    ])
    return { ...message, content: Object.fromEntries(content) }
  }
  return {
    ...operation,
    parameters: [
      ...parameters.map(one =>
        'schema' in one ? { ...one, schema: models.refer(one.schema, request) } : one,
      ),
      { $ref: '#/components/parameters/peer' },
      ...('x-is-risky' in operation ? [{ $ref: '#/components/parameters/risks' }] : []),
    ],
    ...(requestBody && { requestBody: named(requestBody, request) }),
    ...('x-takes-file' in operation && { requestBody: fileBody }),
    responses: {
      200: named(responses[200] as Message, reply),
      default: { $ref: '#/components/responses/problem' },
    },
  }
}
