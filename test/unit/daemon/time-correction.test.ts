// Tests when the leader corrects the cluster time by itself.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { agreementMs, TimeCorrection } from '../../../src/daemon/reconcile/time-correction.ts'
import type { TimeReport } from '../../../src/data/protocol.ts'
import { precedesStep } from '../../../src/state/documents/time-steps.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const test = suite('time correction')
const weekMs = 7 * 86_400_000

/** Returns the steps of the cluster time after half of the waiting time, and after all of it. */
async function stepsWith(changes: Partial<TimeReport>): Promise<number[]> {
  const { cluster, data, mutate, close } = await startApi(one =>
    Object.assign(one, { selfId: 1, state: threePeers() }),
  )
  try {
    await mutate(state => Object.assign(state.clock, { suspended_ms: state.time_ms }))
    const { time_ms } = await cluster.state()
    const report = { time_ms, steps: 0, is_confirmed: false, offset_ms: weekMs, skewed: [] }
    data.overrides.set('time.get', () => ({ ...report, is_after_outage: true, ...changes }))
    const clock = new SteppedClock(agreementMs / 2)
    const loops = new Loops(clock, createLog('error'))
    const correction = new TimeCorrection(cluster, { clock, loops })
    await correction.pass(await cluster.state())
    const steps: number[] = []
    while (steps.length < 2) {
      await clock.pass(agreementMs / 2)
      await correction.pass(await cluster.state())
      steps.push((await cluster.state(0)).clock.steps)
    }
    return steps
  } finally {
    await close()
  }
}

test('after a week without power, the time is corrected once all clocks have agreed for an hour', async () => {
  assert.equal(await stepsWith({}), [0, 1])
})

test('clocks that have jumped, that are behind or that disagree are not followed', async () => {
  const skewed = [{ peer: 2, offset_ms: weekMs }]
  for (const changes of [{ is_after_outage: false }, { offset_ms: -weekMs }, { skewed }])
    assert.equal(await stepsWith(changes), [0, 0])
})

test('an outage in which the clocks catch up with the cluster time makes every copy outdated', async () => {
  const { cluster, data, mutate, close } = await startApi(one =>
    Object.assign(one, { selfId: 1, state: threePeers() }),
  )
  try {
    await mutate(state => Object.assign(state.clock, { suspended_ms: state.time_ms }))
    const { time_ms } = await cluster.state()
    const clock = new SteppedClock()
    const elect = () =>
      new TimeCorrection(cluster, { clock, loops: new Loops(clock, createLog('error')) })
    const isOutdatedAfter = async (leader: TimeCorrection, offset_ms: number) => {
      const report = { time_ms, steps: 0, is_confirmed: false, is_after_outage: false, skewed: [] }
      data.overrides.set('time.get', () => ({ ...report, offset_ms }))
      await leader.pass(await cluster.state())
      return precedesStep(await cluster.state(0), time_ms - 1)
    }
    const first = elect()
    assert.not(await isOutdatedAfter(first, -2 * weekMs))
    assert.not(await isOutdatedAfter(first, -weekMs), 'the clocks were set while the cluster ran')
    assert.not(await isOutdatedAfter(elect(), -weekMs), 'an election is no outage')
    assert.ok(await isOutdatedAfter(elect(), 0))
  } finally {
    await close()
  }
})

test.run()
