// Defers the compilation of each route's schemas until its first request. Compiling all schemas up
// front took half of the daemon's start-up time, and most peers never serve most routes.
import { AjvCompiler } from '@fastify/ajv-compiler'
import { SerializerSelector } from '@fastify/fast-json-stringify-compiler'
import type { FastifyInstance } from 'fastify'

const customOptions = { coerceTypes: false, removeAdditional: false, discriminator: true }

/** Fastify's validator compiler, with type coercion and property removal disabled. */
export const compileValidator = AjvCompiler()({}, { customOptions })
/** Fastify's reply serializer compiler. */
export const compileSerializer = SerializerSelector()()

/** Installs the lazy compilers. Call it before registering routes. */
export function compileSchemasLazily(app: FastifyInstance): void {
  app.setValidatorCompiler(route => {
    let validate: ReturnType<typeof compileValidator> | undefined
    return data => {
      validate ??= compileValidator(route)
      return validate(data) ? true : { error: validate.errors ?? [] }
    }
  })
  app.setSerializerCompiler(route => {
    let serialize: ReturnType<typeof compileSerializer> | undefined
    return data => {
      serialize ??= compileSerializer({ httpStatus: '200', ...route })
      return serialize(data)
    }
  })
}
