// Tests that the schemas mark every secret, and that the history, the log and support bundles omit
// exactly those.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { hasSecret, type Shape } from '../../../src/api/access/secret-fields.ts'
import { routes } from '../../../src/api/contract.ts'
import { bundledEndpoints } from '../../../src/clients/support/parts.ts'
import { before } from '../../helpers/before.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'

const test = suite('secret fields')
let p1: RemoteFixture

before(test, async () => {
  p1 = await startRemoteApi(threePeers(), 1)
})
test.after(() => p1.close())

/** Sends a request, and returns the input that the history has recorded. */
async function recorded(url: string, body: unknown): Promise<string> {
  const headers = { 'content-type': 'application/json', authorization: `Bearer ${await admin()}` }
  await p1.send(`POST ${url}`, headers, JSON.stringify(body))
  await p1.api.call('history.list')
  return p1.data.reports.at(-1)!.input
}

let token: Promise<string> | undefined
const admin = () => (token ??= p1.createToken('admin', 'admin'))

/** Returns the fields of a schema at any depth. */
function fieldsOf({
  properties = {},
  items = [],
  anyOf = [],
  oneOf = [],
}: Shape): [string, Shape][] {
  const nested = [Object.values(properties), items, anyOf, oneOf].flat()
  return [...Object.entries(properties), ...nested.flatMap(fieldsOf)]
}

test('a field is not dropped for its name', async () => {
  const labels = { passenger: 'ann' }
  assert.match(await recorded('/v1/volumes', { name: 'db', size: 4096, labels }), 'passenger')
  assert.match(await recorded(routes['volume.encrypt'].endpoint.slice(5), { rekey: true }), 'rekey')
  assert.match(p1.logged.join(), 'passenger')
})

test('a secret is dropped, also from a request that does not match its schema', async () => {
  const target = { name: 't', url: 's3://bucket', endpoint: 'x' }
  const input = await recorded('/v1/backup-targets', { ...target, key: 'HIDDEN', secrt: 'HIDDEN' })
  assert.match(input, 's3://bucket')
  for (const keys of [['HIDDEN'], 'HIDDEN', { a: 'HIDDEN' }, [['HIDDEN']]])
    await recorded('/v1/cluster/recover-from-disks', { disks: [], keys })
  for (const body of ['HIDDEN', ['HIDDEN'], { token: ['HIDDEN'] }])
    await recorded('/v1/cluster/join', body)
  assert.not.match(JSON.stringify([p1.logged, p1.data.reports]), 'HIDDEN')
})

test('every field that is named like a secret is marked, or is known to be public', () => {
  const unmarked = Object.entries(routes).flatMap(([name, { params, query, body, reply }]) =>
    ([params, query, body, reply] as Shape[])
      .flatMap(schema => fieldsOf(schema ?? {}))
      .filter(([field]) => /(token|secret|key|password|ticket|webhook|smtp|proxy)s?$/.test(field))
      .filter(([, schema]) => JSON.stringify(schema).includes('"string"') && !hasSecret(schema))
      .map(([field]) => `${name}: ${field}`),
  )
  const known =
    /: public_key$|(revoke_user|project\.contents): tokens$|^(authority\.\w+|reservation\.show): key$/
  assert.equal(
    unmarked.filter(one => !known.test(one)),
    [],
  )
})

test('a support bundle collects no reply that has a secret', () => {
  const withSecret = (name: keyof typeof routes) => hasSecret(routes[name].reply as Shape)
  assert.ok(withSecret('host.create'))
  assert.equal(bundledEndpoints.filter(withSecret), [])
})

test.run()
