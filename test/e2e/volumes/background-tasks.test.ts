// Pauses, resumes and cancels a task on real peers. background-tasks.long.test.ts runs merges and
// flattens on a full pool and with lost blocks.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { DataClient } from '../../../src/data/client.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { MiB, SmallPool } from '../../helpers/cluster/small-pool.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'

const test = suite('background tasks')
const pool = new SmallPool()
before(test, () => pool.up(96))
test.after(() => pool.down())

const named = (name: string) => ({ params: { name } })
const task = (id: string) => ({ params: { id } })

/** Bypasses the API, which refuses while a disk is paused, as if the pause had followed the request. */
async function requestScrub(volume: string): Promise<void> {
  const socketPath = peerPaths(pool.demo.peer('p1').dir).dataSocket
  const ignore = () => undefined
  const init = { socketPath, clock: systemClock, onEvent: ignore, onClose: ignore }
  const { client } = await DataClient.connect(init)
  await client.request('volume.scrub', { volume }).finally(() => client.close())
}

test('a scrub can be paused, resumed and cancelled', async () => {
  const api = pool.api()
  await createVolume(api, 'scrubbed', MiB)
  const volume = await pool.open('scrubbed')
  await volume.fill(0, MiB, 1)
  await volume.close()
  const disk = (await api.call('disk.list')).find(one => one.peer === 'p1')!.id
  const id = `scrub-disk-${disk}`
  await api.call('task.pause', task(id))
  assert.ok((await api.call('status.show')).reasons.some(one => one.code === 'scrub_paused'))
  assert.match((await failure(api.call('volume.scrub', named('scrubbed')), 'busy')).next!, id)
  const messageIs = (text: string) => async () =>
    (await api.call('task.show', task(id))).message!.includes(text)
  await requestScrub('scrubbed')
  await pool.until('the scrub is held', messageIs('replicas of volume scrubbed'))
  await api.call('task.cancel', task(id))
  await pool.until('the scrub has ended', messageIs('no scrub is running'))
  assert.is(await api.call('volume.scrubbed', named('scrubbed')), null)
  await requestScrub('scrubbed')
  await api.call('task.resume', task(id))
  await pool.until('the scrub is complete', async () => {
    return (await api.call('volume.scrubbed', named('scrubbed')))?.is_done === true
  })
})

test('a snapshot shows what its deletion would free', async () => {
  await pool.take('scrubbed@s')
  const volume = await pool.open('scrubbed')
  await volume.fill(0, MiB / 4, 2)
  await volume.close()
  await pool.until('the overwritten part is counted', async () => {
    return (await pool.api('p2').call('snapshot.show', named('scrubbed@s'))).exclusive === MiB / 4
  })
})

test.run()
