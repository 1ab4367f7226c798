import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { runDirOf } from '../../../src/cli/server-address.ts'

const address = suite('server address')

address("a peer's devices are found also where its socket was moved, and never another's", () => {
  assert.is(runDirOf('/run/shoal/shoal.sock', undefined), '/var/lib/shoal/run')
  assert.is(runDirOf('/run/p2.sock', '/srv/p2'), '/srv/p2/run')
  assert.is(runDirOf('/srv/p2/run/shoal.sock', '/srv/p1'), '/srv/p2/run')
  assert.is.not(runDirOf('/run/p2.sock', undefined), '/var/lib/shoal/run')
})

address.run()
