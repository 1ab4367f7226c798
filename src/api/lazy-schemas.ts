// Fastify's own compilers, each called when its route is first used. To compile all schemas beforehand
// was half of a daemon's start, and most peers are never asked most things.
import { AjvCompiler } from '@fastify/ajv-compiler'
import { SerializerSelector } from '@fastify/fast-json-stringify-compiler'
import type { FastifyInstance } from 'fastify'

const customOptions = { coerceTypes: false, removeAdditional: false }

export const validatorOf = AjvCompiler()({}, { customOptions })
export const serializerOf = SerializerSelector()()

export function compileSchemasLazily(app: FastifyInstance): void {
  app.setValidatorCompiler(route => {
    let validate: ReturnType<typeof validatorOf> | undefined
    return data => {
      validate ??= validatorOf(route)
      return validate(data) ? true : { error: validate.errors ?? [] }
    }
  })
  app.setSerializerCompiler(route => {
    let serialize: ReturnType<typeof serializerOf> | undefined
    return data => {
      serialize ??= serializerOf({ httpStatus: '200', ...route })
      return serialize(data)
    }
  })
}
