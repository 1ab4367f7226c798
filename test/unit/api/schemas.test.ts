// Tests the schemas of the REST routes.
import { test } from 'uvu'
import { routes } from '../../../src/api/contract.ts'
import { compileSerializer, compileValidator } from '../../../src/api/lazy-schemas.ts'

// Schemas are compiled lazily, so a daemon would detect an invalid one only on first use.
test('the schemas of every route compile', () => {
  for (const [url, { params, query, body, reply }] of Object.entries(routes)) {
    for (const schema of [params, query, body]) if (schema) compileValidator({ schema })
    if (reply) compileSerializer({ method: 'GET', url, httpStatus: '200', schema: reply })
  }
})

test.run()
