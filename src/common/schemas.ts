// The building blocks that the schemas of the views share with those of the requests.

import { type TProperties, type TSchema, Type } from 'typebox'

/** Extends `schema` to accept null. */
export function Nullable<T extends TSchema>(schema: T) {
  return Type.Union([schema, Type.Null()])
}

/** An object within a request body. Like the body itself, it rejects unknown fields. */
export function Strict<T extends TProperties>(properties: T) {
  return Type.Object(properties, { additionalProperties: false })
}
