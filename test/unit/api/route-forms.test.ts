// Checks, for every route, what a generated client relies on: named schemas, pages, a route for each
// object, and `changed`. All cases are derived from the table of routes.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { renderOpenApi } from '../../../scripts/endpoint-table.ts'
import { routes } from '../../../src/api/contract.ts'
import type { OpenApiDocument } from '../../../src/api/openapi/document.ts'
import { Models } from '../../../src/api/openapi/models.ts'
import type { Route } from '../../../src/api/route.ts'
import { pageKeyOf } from '../../../src/api/route-forms.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { populate, routeCluster } from '../../helpers/fixtures/route-requests.ts'

const test = suite('forms of the routes')
let document: OpenApiDocument
let fixture: ApiFixture

before(test, async () => {
  document = JSON.parse(await renderOpenApi())
  fixture = await startApi(data => Object.assign(data, { state: routeCluster(), selfId: 1 }))
  await populate(fixture)
})
test.after(() => fixture.close())

const table = Object.entries(routes) as [string, Route][]
const lists = table.filter(
  ([, { endpoint, reply }]) => /^GET [^:]*$/.test(endpoint) && 'items' in (reply ?? {}),
)
const get = async (path: string) => JSON.parse(await fixture.api.text(path))

test('every object of the document is a named schema, and a client has at most 300 classes', async () => {
  for (const { paths } of [document, JSON.parse(await renderOpenApi(true))])
    assert.not.match(JSON.stringify(paths), /"type":"object"|"enum":/)
  const count = Object.keys(document.components.schemas).length
  assert.ok(count <= 300, `there are ${count} schemas; let routes share one with Model()`)
})

test('no two schemas have the same fields', () => {
  const kinds = (field: unknown) => JSON.stringify(field).match(/"(\$ref|type)":"[^"]*"/g)
  const byFields = Map.groupBy(Object.entries(document.components.schemas), ([name, schema]) => {
    const fields = Object.entries(schema.properties ?? {}).filter(([key]) => key !== 'changed')
    // Two fields can be the same by coincidence.
    if (fields.length < 3) return name
    return JSON.stringify([
      fields.map(([key, one]) => [key, kinds(one)]).sort(),
      schema.required?.toSorted(),
    ])
  })
  const repeated = [...byFields.values()].filter(group => group.length > 1)
  assert.equal(
    repeated.map(group => group.map(([name]) => name)),
    [],
    'give them one name with Model()',
  )
})

test('objects of one name become a schema that admits each, unless a field has two types', () => {
  const models = new Models()
  const add = (properties: Record<string, object>) =>
    models.refer(
      { title: 'A', type: 'object', properties, required: Object.keys(properties) } as never,
      { name: '', isRequest: false },
    )
  add({ size: { type: 'integer', minimum: 1, maximum: 9 } })
  add({ size: { type: 'integer', minimum: 1 }, name: { type: 'string', default: 'a' } })
  assert.equal(models.all().A, {
    type: 'object',
    properties: { size: { type: 'integer', minimum: 1 }, name: { type: 'string' } },
    required: ['size'],
  })
  assert.throws(() => add({ size: { type: 'string' } }), /A.size is integer in one route/)
})

test('every list of objects can be read in pages, and by ID', async () => {
  const unpaged = lists.filter(([, route]) => pageKeyOf(route) === undefined)
  assert.equal(
    unpaged.map(([name]) => name),
    ['cluster.tree', 'trend.capacity', 'network.links'],
  )
  let longLists = 0
  for (const [name, route] of lists) {
    const key = pageKeyOf(route)
    // These read the machine, need a parameter, or are read from their end.
    if (!key || /^(disk\.(scan|find)|(history|event|slow)\.list)$/.test(name)) continue
    const path = route.endpoint.slice(4)
    const keys: (string | number)[] = (await get(path)).map((one: never) => one[key])
    const paged: typeof keys = []
    for (let after = typeof keys[0] === 'string' ? '' : 0; paged.length <= keys.length;) {
      const page = await get(`${path}?limit=1&after=${encodeURIComponent(after)}`)
      if (page.length === 0) break
      assert.is(new Set(page.map((one: never) => one[key])).size, 1, name)
      paged.push(...page.map((one: never) => one[key]))
      after = paged.at(-1)!
    }
    assert.equal(paged.toSorted(), keys.toSorted(), name)
    if (keys.length > 1) longLists++
    for (const id of key === 'id' ? keys : [])
      assert.equal(
        (await get(`${path}?id=${id}`)).map((one: { id: unknown }) => one.id),
        [id],
        name,
      )
  }
  assert.ok(longLists >= 5)
})

test('every object that a route deletes can be read at the same path', async () => {
  const endpoints = new Set<string>(table.map(([, route]) => route.endpoint))
  const unreadable = [...endpoints].filter(
    one => /^DELETE [^:]*:\w+$/.test(one) && !endpoints.has(one.replace('DELETE', 'GET')),
  )
  assert.equal(unreadable, [])
  const [project] = await get('/v1/projects')
  assert.equal(await get(`/v1/projects/${project.name}`), project)
  await failure(fixture.api.text('/v1/projects/none'), 'not_found')
})

test('a backup schedule takes and shows its retention as `keep`, like the other schedules', async () => {
  const [{ name: target }] = await get('/v1/backup-targets')
  const keep = [
    { period_ms: 3_600_000, count: 24 },
    { period_ms: 86_400_000, count: 7 },
  ]
  const body = { volume: 'db', target, every_ms: 3_600_000, full_every_ms: null, limit: null }
  const { schedule } = await fixture.api.call('backup.schedule', { body: { ...body, keep } })
  assert.equal([schedule!.keep, schedule!.keep_ms], [keep, 86_400_000])
  for (const wrong of [{}, { keep: keep.slice(1) }, { keep, keep_ms: 86_400_000 }])
    await failure(
      fixture.api.call('backup.schedule', { body: { ...body, ...wrong } }),
      'bad_request',
    )
})

test('of several simultaneous equal changes, exactly one says that it has changed something', async () => {
  const input = { params: { name: 'db' }, body: { labels: { team: 'new' } } }
  const replies = await Promise.all([1, 2, 3, 4].map(() => fixture.api.call('volume.label', input)))
  const flags = replies.map(one => (one as { changed?: boolean }).changed)
  assert.equal(flags.toSorted(), [false, false, false, true])
})

test.run()
