// Tests the timers of src/common/clock.ts.
import { getEventListeners } from 'node:events'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { sleep } from '../../../src/common/clock.ts'

const test = suite('sleep')

test('it leaves no listener on a signal that outlives it', async () => {
  const { signal } = new AbortController()
  await sleep(0, signal)
  assert.is(getEventListeners(signal, 'abort').length, 0)
})

test('an abort ends it early', async () => {
  const stop = new AbortController()
  const sleeping = sleep(86_400_000, stop.signal)
  stop.abort()
  await sleeping
})

test.run()
