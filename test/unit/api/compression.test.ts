// Tests the settings of compression and the sizes that it reports, against the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { formatCapacity } from '../../../src/cli/format/capacity.ts'
import { formatVolume } from '../../../src/cli/format/resources.ts'
import { Compression } from '../../../src/services/volume/compression.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const MiB = 2 ** 20
const params = { name: 'v' }
const test = suite<{ fixture: ApiFixture }>('compression')
const onAllDisks = <T>(value: T) => ({ 1: value, 2: value, 3: value })

test.before.each(async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  await createVolume(context.fixture.api, 'v', 2 ** 30)
})
test.after.each(context => context.fixture.close())

test("a policy's default applies only to new volumes", async ({ fixture: { api } }) => {
  const body = { compress: true }
  await api.call('policy.set', { params: { name: 'default' }, body })
  await createVolume(api, 'new', 2 ** 30)
  const settings = (await api.call('volume.list')).map(one => one.compressed)
  assert.equal(settings, [false, true])
  await failure(api.call('volume.compress', { params }), 'conflict')
})

test('a request is pending until each disk has finished it', async ({ fixture: { api, data } }) => {
  await api.call('volume.set', { params, body: { compress: true } })
  const finished = (finished_requests: number) => ({ saved_bytes: 0, finished_requests })
  const compression = { 1: finished(1), 2: finished(0) }
  data.overrides.set('volume.usage', () => ({ written_bytes: { 1: 0, 2: 0 }, compression }))
  const { pending_disks, silent_disks } = await api.call('volume.compress', { params })
  assert.equal([pending_disks, silent_disks], [[2], [3]])
  assert.equal((await api.call('volume.compress', { params })).pending_disks, [1, 2])
})

test('a job waits for a busy disk that misses a query', async ({
  fixture: { api, data, cluster },
}) => {
  const { id } = await api.call('volume.set', { params, body: { compress: true } })
  const compression = onAllDisks({ saved_bytes: 0, finished_requests: 1 })
  const replies = [{ written_bytes: {} }, { written_bytes: onAllDisks(0), compression }]
  data.overrides.set('volume.usage', () => replies.shift()!)
  await new Compression(cluster).catchUp(id, new AbortController().signal)
  assert.equal(replies, [])
})

test("a job's last request waits until its writes are settled", async ({ fixture }) => {
  const { api, data, cluster } = fixture
  const { id } = await api.call('volume.set', { params, body: { compress: true } })
  const requestsSeen: number[] = []
  data.overrides.set('volume.usage', () => {
    const finished_requests = data.state!.volumes[0]!.pack_requests
    const has_unsettled_writes = requestsSeen.push(finished_requests) < 3
    const compression = onAllDisks({ saved_bytes: 0, finished_requests, has_unsettled_writes })
    return { written_bytes: onAllDisks(0), compression }
  })
  await new Compression(cluster).finish(id, new AbortController().signal)
  assert.equal(requestsSeen, [0, 0, 0, 1])
})

test('volume show and df give both sizes', async ({ fixture: { api, data } }) => {
  assert.not.match(formatCapacity(await api.call('capacity.show'), false), 'LOGICAL')
  data.overrides.set('volume.usage', () => ({
    written_bytes: onAllDisks(8 * MiB),
    compression: onAllDisks({ saved_bytes: 6 * MiB, finished_requests: 0 }),
  }))
  data.overrides.set('policy.usage', () => ({
    disks: onAllDisks({ 1: 8 * MiB }),
    saved: onAllDisks({ 1: 6 * MiB }),
  }))
  const volume = await api.call('volume.show', { params })
  const capacity = await api.call('capacity.show')
  for (const { used, logical, stored } of [volume, capacity.policies[0]!])
    assert.equal([used, logical, stored], [2 * MiB, 8 * MiB, 6 * MiB])
  assert.match(formatVolume(volume), 'off, ratio 4.00')
  assert.match(formatCapacity(capacity, false), 'LOGICAL')
})

test.run()
