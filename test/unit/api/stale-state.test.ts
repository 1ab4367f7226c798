// Tests requests to a peer that has not yet applied the changes that another peer has acknowledged.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const test = suite<{ fixture: ApiFixture }>('a peer with a stale state')
const named = (name: string) => ({ params: { name } })

// The volume "db" has been renamed to "kept". This peer learns of that only through a barrier.
test.before.each(async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  const { api, data } = context.fixture
  await createPolicy(api, 'three', { copies: 3, pg_count: 4 })
  await createVolume(api, 'db', 2 ** 20, 'three')
  const volume = data.state!.volumes.find(one => one.name === 'db')!.id
  data.overrides.set('state.barrier', () => {
    data.apply({ type: 'rename_volume', volume, name: 'kept' })
    return {}
  })
  data.proposals.length = 0
})
test.after.each(context => context.fixture.close())

test('does not delete a volume by its former name', async ({ fixture: { api, data } }) => {
  await failure(api.call('volume.delete', named('db')), 'not_found')
  assert.equal(data.proposals, [])
})

test('finds a volume by its new name', async ({ fixture: { api } }) => {
  assert.is((await api.call('volume.show', named('kept'))).name, 'kept')
})

test('answers queries but changes nothing without a leader', async ({ fixture: { api, data } }) => {
  data.overrides.set('state.barrier', () => {
    throw new PretendError('unavailable', 'no leader')
  })
  assert.is((await api.call('volume.show', named('db'))).name, 'db')
  await failure(api.call('volume.show', named('kept')), 'not_found')
  await failure(api.call('volume.delete', named('db')), 'unavailable')
  assert.equal(data.proposals, [])
})

test.run()
