// Tests the timing of loops, the reporting of their failures, and the backoff.
import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Backoff } from '../../../src/common/backoff.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { type LoopSpec, Loops } from '../../../src/common/loop.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const test = suite('loop')

function scene(spec: Partial<LoopSpec> = {}) {
  const clock = new SteppedClock()
  const errors: string[] = []
  const log = pino({ level: 'error' }, { write: line => void errors.push(JSON.parse(line).msg) })
  const loops = new Loops(clock, log)
  const starts: number[] = []
  const next = { pass: (): Promise<number> | number => Infinity }
  const pass = () => {
    starts.push(clock.monotonicMs())
    return next.pass()
  }
  const loop = loops.create({ task: 'work', pass, retryMs: 1_000, ...spec })
  const failWith = (error: Error) => {
    next.pass = () => Promise.reject(error)
    loop.wake()
  }
  return { clock, errors, loops, loop, starts, next, failWith }
}

test('a burst of changes costs one pass per gap, and cannot postpone it', async () => {
  const { clock, loop, starts } = scene({ gapMs: 1_000 })
  await clock.pass(1_000)
  assert.equal(starts, [])
  for (let step = 0; step < 25; step++) {
    loop.wake()
    await clock.pass(100)
  }
  await clock.pass(10_000)
  assert.equal(starts, [2_100, 3_100, 4_100, 5_100])
})

test('passes do not overlap, and a change during one causes another', async () => {
  const { clock, loop, starts, next } = scene()
  const ended = Promise.withResolvers<number>()
  next.pass = () => ended.promise
  loop.wake()
  await clock.pass(100)
  loop.wake()
  await clock.pass(1_000)
  assert.is(starts.length, 1)
  ended.resolve(Infinity)
  await clock.pass(1_000)
  assert.is(starts.length, 2)
})

test('a loop that is stopped during a pass starts no other', async () => {
  const { clock, loop, starts, next } = scene()
  next.pass = () => {
    loop.stop()
    return 0
  }
  loop.wake()
  await clock.pass(1_000)
  loop.wake()
  await clock.pass(1_000)
  assert.is(starts.length, 1)
})

test('an exception is logged once, retried, and reported until a pass succeeds', async () => {
  const { clock, errors, loops, starts, next, failWith } = scene()
  const failures = [{ task: 'work', message: 'x is undefined' }]
  failWith(new TypeError('x is undefined'))
  await clock.pass(100)
  assert.equal(loops.failures(), failures)
  await clock.pass(3_000)
  assert.is(starts.length, 4)
  failWith(new ShoalError('unavailable', 'no leader'))
  await clock.pass(3_000)
  assert.equal(loops.failures(), failures, 'an outage proves nothing')
  assert.equal(errors, ['failed to work'])
  next.pass = () => Infinity
  await clock.pass(1_000)
  assert.equal(loops.failures(), [])
})

test('an outage is never reported, and a refusal only if it lasts', async () => {
  const { clock, errors, loops, failWith } = scene()
  failWith(new ShoalError('unavailable', 'no leader'))
  await clock.pass(120_000)
  failWith(new ShoalError('conflict', 'stale'))
  await clock.pass(50_000)
  assert.equal([errors, loops.failures()], [[], []])
  await clock.pass(20_000)
  assert.equal(loops.failures(), [{ task: 'work', message: 'stale' }])
  assert.equal(errors, ['failed to work'])
})

test('the failure of work that is not repeated expires', async () => {
  const { clock, loops } = scene()
  await loops.attempt('send', () => JSON.parse('{'))
  assert.is(loops.failures().length, 1)
  await clock.pass(601_000)
  assert.equal(loops.failures(), [])
})

test('a backoff doubles up to its limit', () => {
  const backoff = new Backoff(100, 1_000)
  const delays = [0, 1, 2, 3, 4, 5, 5_000].map(failures => backoff.delayMs(failures))
  assert.equal(delays, [0, 100, 200, 400, 800, 1_000, 1_000])
})

test('a pass that hangs is reported and started again, less often while it keeps hanging', async () => {
  const { clock, loops, loop, starts, next } = scene()
  const minutes = async (count: number) => {
    for (let step = 0; step < 2 * count; step++) await clock.pass(30_000)
  }
  loops.watch()
  const hung = Promise.withResolvers<number>()
  next.pass = () => hung.promise
  loop.wake()
  await minutes(5)
  assert.equal([starts.length, loops.failures()], [1, []])
  await minutes(2)
  const message = 'it has not finished within 5 minutes, and is started again'
  assert.equal([starts.length, loops.failures()], [2, [{ task: 'work', message }]])
  await minutes(28)
  assert.equal([starts.length, loops.failures().length], [3, 1], 'the report does not expire')
  next.pass = () => Infinity
  await minutes(5)
  assert.equal([starts.length, loops.failures()], [4, []])
  hung.reject(new Error('too late'))
  await minutes(1)
  assert.equal([starts.length, loops.failures()], [4, []], 'an abandoned pass has no effect')
})

test.run()
