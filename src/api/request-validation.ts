// Describes why a request does not match the schema of its route, and validates a body without sending it.
import type { FastifySchemaValidationError } from 'fastify'
import { ShoalError } from '../common/errors.ts'
import { compileValidator } from './lazy-schemas.ts'
import { bodySchemaOf } from './request-bounds.ts'

/** The client chooses the name of an unknown field, which the reply and the log repeat. */
const fieldLengthMax = 255

const validators = new WeakMap<object, ReturnType<typeof compileValidator>>()

/** Checks `body` as the route with the body schema `schema` would. @throws ShoalError `bad_request`. */
export function validateBody(schema: object, body: unknown): void {
  const validate = validators.getOrInsertComputed(schema, () =>
    compileValidator({ schema: bodySchemaOf(schema) }),
  )
  // The validator fills in defaults, and does not know the value `undefined`.
  if (validate(JSON.parse(JSON.stringify(body ?? {})))) return
  throw new ShoalError('bad_request', describeViolation(validate.errors![0]!).message)
}

/** Describes the first violation. The later ones only list the other alternatives of a union. */
export function describeViolation(violation: FastifySchemaValidationError) {
  const { instancePath, keyword, params, message } = violation
  const { additionalProperty: unknown, missingProperty: missing } = params
  const parts = [...instancePath.split('/').slice(1), unknown ?? missing ?? []].flat()
  const field = parts.join('.').slice(0, fieldLengthMax) || 'body'
  if (unknown !== undefined) return { field, fault: 'unknown', message: `unknown field ${field}` }
  if (missing !== undefined) return { field, fault: 'missing', message: `missing field ${field}` }
  const isEmpty = keyword === 'minLength' && params.limit === 1
  return {
    field,
    fault: 'value',
    message: `invalid ${field}: ${isEmpty ? 'must not be empty' : message}`,
  }
}
