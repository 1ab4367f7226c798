// Gives a bound to each string, list and map in the schema of a request that has none of its own.
// `register` applies it to every route, so that empty or oversized input is refused before a service reads it.

/**
 * The default bounds of a string, which may be a path of `PATH_MAX`. A service could take an empty string
 * for an omitted field, so a field in which it has a meaning must say `minLength: 0`.
 */
export const stringBounds = { minLength: 1, maxLength: 4_096 }
/** The default bound of a list. */
export const arrayBounds = { maxItems: 10_000 }
/** The default bounds of a map and of its keys. */
export const mapBounds = { maxProperties: 256, propertyNames: { type: 'string', ...stringBounds } }

/** The keywords of JSON Schema that this module reads. */
interface Schema {
  type?: unknown
  enum?: unknown
  const?: unknown
  items?: Schema
  properties?: Record<string, Schema>
  patternProperties?: Record<string, Schema>
  anyOf?: Schema[]
  oneOf?: Schema[]
  allOf?: Schema[]
}

/** Returns a copy of `schema` with the default bounds, at any depth. */
export function withBounds(schema: object): Schema {
  const bounded: Schema = { ...schema }
  if (bounded.items) bounded.items = withBounds(bounded.items)
  for (const keyword of ['anyOf', 'oneOf', 'allOf'] as const)
    if (bounded[keyword]) bounded[keyword] = bounded[keyword].map(withBounds)
  for (const keyword of ['properties', 'patternProperties'] as const) {
    if (!bounded[keyword]) continue
    const fields = Object.entries(bounded[keyword])
    bounded[keyword] = Object.fromEntries(fields.map(([name, one]) => [name, withBounds(one)]))
  }
  return Object.assign(bounded, { ...defaultsFor(bounded), ...bounded })
}

/**
 * Returns the schema by which a body is validated. A misspelled field must be an error, or its default would
 * apply unnoticed.
 */
export function bodySchemaOf(declared: object): object {
  return { ...withBounds(declared), additionalProperties: false }
}

function defaultsFor(schema: Schema): object {
  if (schema.enum !== undefined || schema.const !== undefined) return {}
  if (schema.type === 'string') return stringBounds
  if (schema.type === 'array') return arrayBounds
  return schema.patternProperties ? mapBounds : {}
}
