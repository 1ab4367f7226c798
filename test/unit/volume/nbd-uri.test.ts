// Tests the encoding of NBD URIs.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { nbdUri } from '../../../src/services/volume/nbd-uri.ts'

const uri = suite('nbd uri')

uri('any socket path survives the encoding', () => {
  assert.is(nbdUri('db0', '/run/nbd.sock'), 'nbd+unix:///db0?socket=/run/nbd.sock')
  const strange = "/my demo's&x#?%/é/nbd.sock"
  const encoded = nbdUri('db0', strange)
  assert.match(encoded, /^[\w:/?=%+.-]+$/)
  assert.is(new URL(encoded).searchParams.get('socket'), strange)
})

uri.run()
