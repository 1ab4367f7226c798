// Tests how `detach --force` finds a peer's run directory without a daemon.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findRunDir } from '../../../src/cli/server-address.ts'

const address = suite('server address')

address(
  'finds the run directory of a peer with a relocated socket, never that of another peer',
  () => {
    assert.is(findRunDir('/run/shoal/shoal.sock', undefined), '/var/lib/shoal/run')
    assert.is(findRunDir('/run/p2.sock', '/srv/p2'), '/srv/p2/run')
    assert.is(findRunDir('/srv/p2/run/shoal.sock', '/srv/p1'), '/srv/p2/run')
    assert.is.not(findRunDir('/run/p2.sock', undefined), '/var/lib/shoal/run')
  },
)

address.run()
