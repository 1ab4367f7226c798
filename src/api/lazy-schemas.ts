// Defers the compilation of each route's schemas until its first request. Compiling all schemas up
// front took half of the daemon's start-up time, and most peers never serve most routes.
import { AjvCompiler } from '@fastify/ajv-compiler'
import { SerializerSelector } from '@fastify/fast-json-stringify-compiler'
import type { FastifyInstance } from 'fastify'

/**
 * The options that make the compilation of schemas cheap. They skip the check against the
 * meta-schema, which costs more than compiling, and which a unit test does instead.
 */
const leanCompilation = { validateSchema: false, meta: false, code: { optimize: false } }
/** The options of Ajv that decide which requests are valid. */
export const customOptions = { coerceTypes: false, removeAdditional: false, discriminator: true }

/** Fastify's validator compiler, with type coercion and property removal disabled. */
export const compileValidator = AjvCompiler()(
  {},
  { customOptions: { ...customOptions, ...leanCompilation } },
)
const compileAsWritten = SerializerSelector()()

/** Fastify's reply serializer compiler. */
export const compileSerializer: typeof compileAsWritten = route =>
  compileAsWritten({ ...route, schema: withNullableKeyword(route.schema) })

/**
 * Rewrites each union of one type and null with the keyword `nullable`. For a union, the serializer would
 * compile a validator per alternative, and run it on every value.
 */
function withNullableKeyword(schema: unknown): unknown {
  if (Array.isArray(schema)) return schema.map(withNullableKeyword)
  if (typeof schema !== 'object' || schema === null) return schema
  const { anyOf } = schema as { anyOf?: { type?: unknown }[] }
  if (anyOf?.length === 2 && typeof anyOf[0]!.type === 'string' && anyOf[1]!.type === 'null')
    return { ...(withNullableKeyword(anyOf[0]) as object), nullable: true }
  return Object.fromEntries(Object.entries(schema).map(([k, v]) => [k, withNullableKeyword(v)]))
}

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
