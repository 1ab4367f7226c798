// Moves every object of an OpenAPI document into `components.schemas`, so that a generated client has one
// class for each concept. An object has the name that `Model` has given it, or else that of its place,
// such as `VolumeCreateRequest`. All objects of one name become one schema, which admits each of them.
import { isDeepStrictEqual } from 'node:util'

/** The keywords of JSON Schema that this module reads. It keeps the others. */
export interface Schema {
  $ref?: string
  title?: string
  description?: string
  type?: string | string[]
  enum?: unknown[]
  default?: unknown
  items?: Schema
  properties?: Record<string, Schema>
  required?: string[]
  additionalProperties?: Schema | boolean
  anyOf?: Schema[]
  oneOf?: Schema[]
  [keyword: string]: unknown
}

/** Where a schema occurs: the name that an object gets there, and whether a client sends it. */
export interface Place {
  name: string
  isRequest: boolean
}

/** Converts words such as `backup_target.add` to `BackupTargetAdd`. */
export function pascalCase(words: string): string {
  return words.replace(/(?:^|[._-])(\w)/g, (_, letter: string) => letter.toUpperCase())
}

/** The named schemas of one document. */
export class Models {
  readonly #schemas = new Map<string, Schema>()

  /** Returns all schemas, sorted by name. */
  all(): Record<string, Schema> {
    return Object.fromEntries([...this.#schemas].sort(([a], [b]) => (a < b ? -1 : 1)))
  }

  /**
   * Returns `schema` with a reference in place of each object.
   * @throws Error if a field has another type than in an earlier object of the same name.
   */
  refer(schema: Schema, place: Place): Schema {
    const { anyOf, oneOf, discriminator: _, ...rest } = schema
    if (anyOf ?? oneOf) return this.#referUnion(rest, (anyOf ?? oneOf)!, place)
    if (schema.enum) return openEnum(schema, place)
    if (schema.items) return { ...schema, items: this.refer(schema.items, place) }
    return schema.type === 'object' ? this.#referObject(schema, place) : schema
  }

  /** The objects of a union become one, whose fields are required only if all of them have it. */
  #referUnion(outer: Schema, alternatives: Schema[], place: Place): Schema {
    const inner = { ...place, name: outer.title ?? place.name }
    const referred = alternatives.flatMap(one => {
      const schema = this.refer(one, inner)
      return schema.anyOf ?? [schema]
    })
    const { title: _, type: __, required: ___, properties: ____, ...notes } = outer
    if (typeof notes.default === 'object' && notes.default !== null) delete notes.default
    return { ...unionOf(referred, place.name), ...notes }
  }

  #referObject(schema: Schema, { name: placeName, isRequest }: Place): Schema {
    const { title, description, default: _, ...own } = schema
    const name = title ?? (own.properties ? placeName : mapName(own))
    const refer = (child: Schema, field: string) =>
      this.refer(child, { name: `${name}${pascalCase(field)}`, isRequest })
    const fields = Object.entries(own.properties ?? {})
    const model: Schema = {
      ...own,
      ...(own.properties && {
        properties: Object.fromEntries(fields.map(([key, one]) => [key, refer(one, key)])),
      }),
      ...(typeof own.additionalProperties === 'object' && {
        additionalProperties: refer(own.additionalProperties, 'value'),
      }),
    }
    const known = this.#schemas.get(name)
    this.#schemas.set(name, known ? joinObjects(known, model, name) : model)
    return { $ref: `#/components/schemas/${name}`, ...(description && { description }) }
  }
}

/**
 * Lists the values of an enumeration as examples. A generated client fails on a reply with a value that its
 * enumeration lacks, and every release adds states and codes.
 */
function openEnum({ enum: values = [], ...schema }: Schema, { isRequest }: Place): Schema {
  const type = typeof values[0] === 'number' ? 'integer' : typeof values[0]
  const hasPattern = isRequest && type === 'string'
  return {
    ...schema,
    type,
    examples: values,
    ...(hasPattern && { pattern: `^(${values.join('|')})$` }),
  }
}

/** Names a map after its values, such as `StringMap`. */
function mapName({ additionalProperties: values }: Schema): string {
  if (typeof values !== 'object') return 'AnyMap'
  return pascalCase(
    `${(values.anyOf ?? [values]).map(one => one.title ?? one.type).join('_or_')}_map`,
  )
}

function kindOf({ $ref, type }: Schema): string {
  return $ref ?? String(type)
}

/** Returns a schema that admits all of `alternatives`, with one alternative for each type. */
function unionOf(alternatives: Schema[], where: string): Schema {
  const joined = [...Map.groupBy(alternatives, kindOf).values()].map(group =>
    group.reduce((one, other) => join(one, other, where)),
  )
  return joined.length === 1 ? joined[0]! : { anyOf: joined }
}

function joinObjects(one: Schema, other: Schema, name: string): Schema {
  if (!one.properties || !other.properties) return join(one, other, name)
  const properties = { ...one.properties }
  for (const [key, field] of Object.entries(other.properties))
    properties[key] = properties[key] ? join(properties[key], field, `${name}.${key}`) : field
  const required = (one.required ?? []).filter(key => other.required?.includes(key))
  // A client sends the defaults of a schema, and a request of another kind would refuse them.
  for (const [key, { default: _, ...field }] of Object.entries(properties))
    if (!(key in one.properties && key in other.properties)) properties[key] = field
  return { ...commonKeywords(one, other), properties, required }
}

/** Returns a schema that admits the values of both. They may differ in bounds, and in admitting null. */
function join(one: Schema, other: Schema, where: string): Schema {
  const [first, second] = [one.anyOf ?? [one], other.anyOf ?? [other]]
  const kinds = (list: Schema[]) => list.map(kindOf).filter(kind => kind !== 'null')
  if (
    kinds(first).length * kinds(second).length > 0 &&
    !kinds(first).some(kind => kinds(second).includes(kind))
  )
    throw new Error(`${where} is ${kinds(first)} in one route, and ${kinds(second)} in another`)
  const common = commonKeywords(one, other)
  if (one.anyOf || other.anyOf) {
    const { anyOf: _, ...notes } = common
    return { ...notes, ...unionOf([...first, ...second], where) }
  }
  if (one.items && other.items) common.items = join(one.items, other.items, where)
  if (
    typeof one.additionalProperties === 'object' &&
    typeof other.additionalProperties === 'object'
  )
    common.additionalProperties = join(one.additionalProperties, other.additionalProperties, where)
  if (!Array.isArray(one.examples) || !Array.isArray(other.examples)) return common
  const values = [...new Set([...one.examples, ...other.examples])]
  return {
    ...common,
    ...openEnum({ enum: values }, { name: where, isRequest: !!one.pattern && !!other.pattern }),
  }
}

/** Returns the keywords on which two schemas agree, and the first description. */
function commonKeywords(one: Schema, other: Schema): Schema {
  const description = one.description ?? other.description
  const common = Object.entries(one).filter(([key, value]) => isDeepStrictEqual(value, other[key]))
  return { ...Object.fromEntries(common), ...(description && { description }) }
}
