// Gives every route the form that its kind has throughout the API: a list can be read in pages, and the
// reply to a change says whether anything has changed. `register` applies this to each route.
import type { TSchema } from 'typebox'
import { watchChanges } from '../data/change-watch.ts'
import type { Route } from './route.ts'

interface Schema {
  type?: string
  title?: string
  items?: Schema
  anyOf?: Schema[]
  properties?: Record<string, Schema>
}

type Row = Record<string, string | number>

interface PageQuery {
  after?: string | number
  limit?: number
  id?: string | number
}

/** The fields that can order the pages of a list. A list is ordered by the first that its entries have. */
const pageKeys = ['id', 'name', 'volume', 'path', 'peer']

/** Returns the field that orders the pages of the route's reply, or undefined if that is no list of objects. */
export function pageKeyOf({ reply }: Pick<Route, 'reply'>): string | undefined {
  const fields = (reply as Schema | undefined)?.items?.properties ?? {}
  return pageKeys.find(key => fields[key]?.type !== undefined)
}

/** Adds the query parameters `limit`, `after` and `id` to a GET route that returns a list of objects. */
export function withPages(route: Route): Route {
  const key = pageKeyOf(route)
  const declared = (route.query as Schema | undefined)?.properties ?? {}
  // The history is read backwards.
  if (key === undefined || 'before' in declared) return route
  const { type } = (route.reply as Schema).items!.properties![key]!
  const first = type === 'integer' ? '0' : 'empty'
  const properties = {
    ...(key === 'id' && { id: { type, description: 'only the entry with this ID' } }),
    after: {
      type,
      ...(type === 'string' && { minLength: 0 }),
      description: `the \`${key}\` with which the previous page ended; ${first} at first`,
    },
    limit: {
      type: 'integer',
      minimum: 1,
      description: 'the size of a page; a shorter one is the last',
    },
    ...declared,
  }
  const run: Route['run'] = async input => {
    const { id, ...query } = input.query as PageQuery
    const list = (own: PageQuery) => route.run({ ...input, query: own }) as Promise<Row[]>
    const { after, limit, ...others } = query
    if (id !== undefined) {
      // A route with pages of its own need not make the other entries.
      const page = 'after' in declared ? { after: Math.max(0, Number(id) - 1), limit: 1 } : {}
      return (await list({ ...others, ...page })).filter(one => one.id === id)
    }
    const isPaged = after !== undefined || (limit !== undefined && !('limit' in declared))
    if (!isPaged || 'after' in declared) return list(query)
    return pageOf(await list(others), key, query)
  }
  return { ...route, query: { ...route.query, type: 'object', properties } as TSchema, run }
}

/** A page grows to include all entries with its last key, because the next one starts after that. */
function pageOf(rows: Row[], key: string, { after, limit = Infinity }: PageQuery): Row[] {
  const later = rows
    .filter(one => after === undefined || one[key]! > after)
    .sort((a, b) => Number(a[key]! > b[key]!) - Number(a[key]! < b[key]!))
  const last = later[limit - 1]
  return last ? later.filter(one => one[key]! <= last[key]!) : later
}

const changedField = {
  type: 'boolean',
  description: 'in the reply to a change: false if the request has found nothing to do',
}

/**
 * Adds `changed` to the reply of a change, or to each of its entries. A handler whose change is no
 * transaction can set the field itself.
 */
export function withChanged(route: Route): Route {
  const reply = route.reply
    ? schemaWithChanged(route.reply as Schema)
    : {
        type: 'object',
        title: 'Outcome',
        required: ['changed'],
        properties: { changed: changedField },
      }
  const run: Route['run'] = async input => {
    const [result, changed] = await watchChanges(() => route.run(input))
    const mark = (one: unknown) => (typeof one === 'object' && one ? { changed, ...one } : one)
    if (!route.reply) return { changed }
    return Array.isArray(result) ? result.map(mark) : mark(result)
  }
  return { ...route, reply: reply as TSchema, run }
}

function schemaWithChanged(schema: Schema): Schema {
  if (schema.anyOf) return { ...schema, anyOf: schema.anyOf.map(schemaWithChanged) }
  if (schema.items) return { ...schema, items: schemaWithChanged(schema.items) }
  if (!schema.properties) return schema
  return { ...schema, properties: { changed: changedField, ...schema.properties } }
}
