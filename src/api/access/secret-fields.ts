// Removes from the input of a request what its schema marks with `Secret`, before the audit records it. A
// refused request may not match its schema, so anything that the schema does not describe is removed too.

/** The keywords of JSON Schema by which the routes describe the structure of a value. */
export interface Shape {
  format?: string
  anyOf?: Shape[]
  oneOf?: Shape[]
  allOf?: Shape[]
  items?: Shape | Shape[]
  properties?: Record<string, Shape>
  patternProperties?: Record<string, Shape>
}

/** Returns a copy of `value` without its secrets and its null fields, or undefined if nothing may be shown. */
export function withoutSecrets(value: unknown, schemas: readonly Shape[]): unknown {
  const shapes = schemas.flatMap(alternativesOf)
  if (value === null || shapes.length === 0 || shapes.some(isSecret)) return undefined
  if (Array.isArray(value)) {
    const items = shapes.flatMap(one => one.items ?? [])
    return items.flatMap(alternativesOf).some(isSecret)
      ? undefined
      : value.map(one => withoutSecrets(one, items))
  }
  // A single value in the place of a list or an object could be the secret that belongs into it.
  if (typeof value !== 'object') return shapes.some(hasSecret) ? undefined : value
  const fieldShapes = (name: string) =>
    shapes.flatMap(({ properties = {}, patternProperties = {} }) =>
      Object.hasOwn(properties, name) ? [properties[name]!] : Object.values(patternProperties),
    )
  return Object.fromEntries(
    Object.entries(value).map(([name, one]) => [name, withoutSecrets(one, fieldShapes(name))]),
  )
}

/** Returns whether a value of this schema is or contains a secret. */
export function hasSecret(schema: Shape): boolean {
  return alternativesOf(schema).some(shape => {
    const { items = [], properties, patternProperties } = shape
    const parts = [items, Object.values({ ...properties, ...patternProperties })].flat()
    return isSecret(shape) || parts.some(hasSecret)
  })
}

function isSecret({ format }: Shape): boolean {
  return format === 'password'
}

function alternativesOf(shape: Shape): Shape[] {
  const { anyOf = [], oneOf = [], allOf = [] } = shape
  return [shape, ...[...anyOf, ...oneOf, ...allOf].flatMap(alternativesOf)]
}
