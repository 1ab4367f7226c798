// Checks which imports another peer can continue, and that no secret reaches the record of one.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { splitAccess } from '../../../src/services/volume/imports/access.ts'

const test = suite('access to the URL of an import')
const url = 'https://images.example/a.raw'
const proxy = 'http://proxy.example:3128'

test('the certificates of a whole system do not tie an import to its first peer', () => {
  const ca = 'x'.repeat(200_000)
  assert.equal(splitAccess({ url, proxy, ca }), {
    recorded: { source: url, has_secrets: false, proxy },
    local: { ca },
  })
})

test('every peer knows a private CA', () => {
  assert.equal(splitAccess({ url, proxy, ca: 'pem' }), {
    recorded: { source: url, has_secrets: false, proxy, ca: 'pem' },
    local: null,
  })
})

test('only the first peer knows a password or a query', () => {
  for (const access of [
    { url: `${url}?signature=secret` },
    { url: url.replace('//', '//me:secret@') },
    { url, proxy: proxy.replace('//', '//me:secret@') },
  ])
    assert.equal(splitAccess(access), {
      recorded: { source: url, has_secrets: true },
      local: access,
    })
})

test.run()
