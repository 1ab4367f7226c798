// Tests that `shoal detach --force` falls back to the addon when the data process is unavailable.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../helpers/before.ts'
import { type ApiFixture, startApi } from '../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../helpers/pretend-data.ts'
import { runShoal } from '../helpers/run-shoal.ts'

const force = suite<{ fixture: ApiFixture }>('detach --force')

before(force, async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
force.after(context => context.fixture.close())

force('removes the device directly when the data process is unavailable', async ({ fixture }) => {
  const shoal = (...args: string[]) =>
    runShoal(args, { env: { SHOAL_SERVER: `unix:${fixture.api.socketPath}` } })
  assert.is((await shoal('volume', 'create', 'held', '--size', '1GiB')).code, 0)
  fixture.data.hasKernel = true
  assert.is((await shoal('attach', 'held')).code, 0)
  fixture.data.hasKernel = false
  fixture.data.overrides.set('volume.detach', () => {
    throw new PretendError('unavailable', 'the data process does not answer')
  })
  assert.match((await shoal('detach', 'held')).stderr, /data process does not answer/)
  assert.match((await shoal('detach', 'held', '--force')).stderr, /no device of this peer/)
})

force.run()
