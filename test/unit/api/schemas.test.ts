import { test } from 'uvu'
import { routes } from '../../../src/api/contract.ts'
import { serializerOf, validatorOf } from '../../../src/api/lazy-schemas.ts'

// A daemon would find out only when the route is used.
test('the schemas of every route compile', () => {
  for (const [url, { params, query, body, reply }] of Object.entries(routes)) {
    for (const schema of [params, query, body]) if (schema) validatorOf({ schema })
    if (reply) serializerOf({ method: 'GET', url, httpStatus: '200', schema: reply })
  }
})

test.run()
