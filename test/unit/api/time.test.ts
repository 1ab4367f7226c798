// Tests how the API shows and steps the cluster time, and what status says about wrong clocks.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const dayMs = 86_400_000
const test = suite('cluster time')
let p1: ApiFixture

before(test, async () => {
  p1 = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
})
test.after(() => p1.close())

const step = (mode: 'accept' | 'correct', by_ms: number | null) =>
  p1.api.call('time.step', { body: { mode, by_ms } })

async function suspend(offset_ms: number | null): Promise<void> {
  p1.data.time = { is_confirmed: false, offset_ms }
  await p1.mutate(state => Object.assign(state.clock, { suspended_ms: state.time_ms }))
}

async function advice(): Promise<string> {
  const { reasons } = await p1.api.call('status.show')
  return reasons.find(one => one.code === 'expiry_suspended')!.next
}

test('a step is needed only while the clocks disagree with the cluster time', async () => {
  assert.is((await step('accept', dayMs)).by_ms, 0)
  assert.equal(p1.data.proposals, [])
})

test('the metrics give the offsets of the clocks', async () => {
  assert.match(await p1.api.text('/metrics'), /^shoal_expiry_suspended 0$/m)
  p1.data.time = { offset_ms: 1_500, skewed: [{ peer: 2, offset_ms: -60_000 }] }
  const metrics = await p1.api.text('/metrics')
  assert.match(metrics, /^shoal_clock_skew_seconds\{peer="p2"\} -60$/m)
  assert.match(metrics, /^shoal_cluster_time_offset_seconds 1.5$/m)
})

test('a step cannot be accepted before it is known which deadlines it moves', async () => {
  p1.data.time = { is_confirmed: false, offset_ms: dayMs }
  await failure(step('accept', dayMs), 'busy')
})

test('without a majority there is no time to step to', async () => {
  await suspend(null)
  await failure(step('correct', null), 'conflict')
  assert.not.match(await advice(), '--')
  assert.match(await p1.api.text('/metrics'), /^shoal_expiry_suspended 1$/m)
})

test('a step backwards can only be a correction, and only of the planned size', async () => {
  await suspend(-dayMs)
  assert.not.match(await advice(), '--accept')
  await failure(step('accept', null), 'bad_request')
  assert.is((await step('correct', null)).by_ms, -dayMs)
  await failure(step('correct', -2 * dayMs), 'conflict')
  assert.equal(p1.data.proposals, [])
  await step('correct', -dayMs)
  assert.equal(p1.data.state!.clock, { steps: 1, suspended_ms: null })
})

test.run()
