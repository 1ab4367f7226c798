// Tests the schemas of the REST routes.

import { AjvCompiler } from '@fastify/ajv-compiler'
import Type, { type TSchema } from 'typebox'
import Value from 'typebox/value'
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { routes } from '../../../src/api/contract.ts'
import { compileSerializer, customOptions } from '../../../src/api/lazy-schemas.ts'
import { withBounds } from '../../../src/api/request-bounds.ts'
import { type Route, servedForm } from '../../../src/api/route.ts'
import { Nullable } from '../../../src/api/routes/schemas.ts'
import { createServer } from '../../../src/api/server.ts'
import type { Services } from '../../../src/api/services.ts'

// Schemas are compiled lazily, so a daemon would detect an invalid one only on first use.
test('the schemas of every route compile', () => {
  const compileValidator = AjvCompiler()({}, { customOptions })
  for (const [url, { params, query, body, reply }] of Object.entries(routes)) {
    for (const schema of [params, query, body]) if (schema) compileValidator({ schema })
    if (reply) compileSerializer({ method: 'GET', url, httpStatus: '200', schema: reply })
  }
})

test('a reply keeps its nulls, and only the fields of its schema', () => {
  const inner = Type.Object({ name: Nullable(Type.String()) })
  const schema = Type.Object({
    list: Nullable(Type.Array(Nullable(inner))),
    count: Nullable(Type.Integer()),
  })
  const serialize = compileSerializer({ method: 'GET', url: '/', httpStatus: '200', schema })
  const reply = { list: [null, { name: null }, { name: 'a', secret: 1 }], count: null }
  assert.is(serialize(reply), '{"list":[null,{"name":null},{"name":"a"}],"count":null}')
})

test('every string, list and map of a request has a bound', async () => {
  const unbounded: string[] = []
  const visit = (node: unknown, path: string): void => {
    if (typeof node !== 'object' || node === null) return
    const { type, enum: values, const: value, patternProperties } = node as Record<string, unknown>
    const needs = {
      maxLength: type === 'string' && values === undefined && value === undefined,
      maxItems: type === 'array',
      maxProperties: patternProperties !== undefined || 'propertyNames' in node,
    }
    for (const [bound, isNeeded] of Object.entries(needs))
      if (isNeeded && !(bound in node)) unbounded.push(path)
    for (const [key, child] of Object.entries(node))
      if (key !== 'responses') visit(child, `${path} ${key}`)
  }
  const app = await createServer({} as Services, '0')
  await app.ready()
  visit(app.swagger().paths, '')
  assert.equal(unbounded, [])
})

interface Part {
  type?: unknown
  items?: Part
  anyOf?: Part[]
  oneOf?: Part[]
  allOf?: Part[]
  properties?: Record<string, Part>
  patternProperties?: Record<string, Part>
}

/** The fields in which an empty string has a meaning. `*` stands for each value of a map. */
const mayBeEmpty = [
  /^query\.(after|match)$/,
  /^body\.labels\.\*$/,
  /^alert\.silence body\.reason$/,
  /^backup\.restore_\w+ body\.suffix$/,
  /^cluster_file\.\w+ body\.(file|files\.\*)$/,
  /^placement\.\w+ body\.change\.(rack|zone)$/,
  /^stats\.show query\.volume$/,
]

test('every string of a request refuses to be empty, unless it opts in', () => {
  const accepted: string[] = []
  const visit = (route: string, path: string, node: Part | undefined): void => {
    if (!node) return
    const isAllowed = mayBeEmpty.some(one => one.test(path) || one.test(`${route} ${path}`))
    if (node.type === 'string' && !isAllowed && Value.Check(node as TSchema, ''))
      accepted.push(`${route} ${path}`)
    const alternatives = [node.items, node.anyOf, node.oneOf, node.allOf].flat()
    for (const one of alternatives) visit(route, path, one)
    for (const one of Object.values(node.patternProperties ?? {})) visit(route, `${path}.*`, one)
    for (const [key, one] of Object.entries(node.properties ?? {}))
      visit(route, `${path}.${key}`, one)
  }
  for (const [name, declared] of Object.entries(routes)) {
    const route = servedForm(name, declared as Route)
    for (const part of ['params', 'query', 'body'] as const)
      visit(name, part, route[part] && withBounds(route[part]))
  }
  assert.equal(accepted, [])
})

test.run()
