// Tests that planning in a worker thread is equivalent to planning inline.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  CAPACITY_DEFAULTS,
  capacityOf,
  PlacementError,
  type PlanInput,
  plan,
} from '../../../src/placement/index.ts'
import {
  capacityOffLoop,
  INLINE_SIZE_MAX,
  planOffLoop,
} from '../../../src/placement/plan-worker.ts'
import { sameTable } from './support/fixtures.ts'

const test = suite('placement: planning in a thread')

function input(pgs: number): PlanInput {
  const disks = Array.from({ length: 60 }, (_, i) => ({
    id: i,
    peer: `p${i >> 2}`,
    weight: 1 + (i % 3),
  }))
  return { topology: { disks }, policies: [{ name: 'a', copies: 3, pgs }] }
}

test('the worker returns the same plan as inline planning', async () => {
  for (const pgs of [64, 4096]) {
    const inline = plan(input(pgs))
    const inWorker = await planOffLoop(input(pgs))
    assert.ok(sameTable(inline.policies[0].table, inWorker.policies[0].table))
    assert.equal(inWorker.spread, inline.spread)
  }
  assert.ok(4096 * 3 > INLINE_SIZE_MAX, 'the larger one runs in the thread')
})

test('the worker returns the same capacity report and errors', async () => {
  for (const pgs of [64, 4096]) {
    const { topology, policies } = input(pgs)
    const { table } = plan(input(pgs)).policies[0]
    const disks = topology.disks.slice(4)
    const next = { topology: { disks }, policies, previous: [table] }
    const inline = capacityOf(next, plan(next), CAPACITY_DEFAULTS)
    assert.ok(inline.moved > 0 && inline.moves.length > 0)
    assert.equal(await capacityOffLoop(next, CAPACITY_DEFAULTS), inline)
    const options = { bytesPerSecond: -1, usedBytes: null }
    const error = await capacityOffLoop(next, options).catch(caught => caught)
    assert.is((error as PlacementError).code, 'bad_limits')
  }
})

test('the event loop keeps running while the worker plans', async () => {
  let iterations = 0
  const planned = planOffLoop(input(65_536))
  const isDone = { value: false }
  planned.then(() => {
    isDone.value = true
  })
  while (!isDone.value) {
    iterations++
    await new Promise(resolve => {
      setImmediate(resolve)
    })
  }
  await planned
  assert.ok(iterations > 10, `${iterations} iterations`)
})

test('errors keep their class and code across the thread boundary', async () => {
  for (const pgs of [64, 8192]) {
    const bad = input(pgs)
    const twice = [...bad.topology.disks, bad.topology.disks[0]]
    const error = await planOffLoop({ ...bad, topology: { disks: twice } }).catch(caught => caught)
    assert.instance(error, PlacementError)
    assert.is((error as PlacementError).code, 'duplicate_disk')
  }
})

test.run()
