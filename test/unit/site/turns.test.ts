// Tests which jobs run when more are due than a peer has room for.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { timingInUtc } from '../../../src/common/calendar.ts'
import { type Contender, planTurns } from '../../../src/services/tasks/turns.ts'

const test = suite('turns of jobs')
const hourMs = 3_600_000
const nowMs = 100.5 * hourMs

/** Returns a job whose snapshot is `age` hours old, and whose schedule has an interval of `every` hours. */
function job(name: string, age: number, every: number | null, more: Partial<Contender> = {}) {
  const timings = every === null ? [] : [timingInUtc(every * hourMs)]
  const urgency = { sinceMs: nowMs - age * hourMs, timings, bytes: 10 }
  return { name, kind: 'backup', urgency, project: undefined, isRunning: false, ...more } as const
}

const running = (count: number, age: number, every: number | null, more = {}) =>
  Array.from({ length: count }, (_, at) => job(`r${at}`, age, every, { isRunning: true, ...more }))

function plan(...queue: (Contender & { name: string })[]): string[] {
  const { start, interrupt } = planTurns(queue, nowMs)
  return [...start.map(one => `+${one.name}`), ...interrupt.map(one => `-${one.name}`)]
}

test('an earlier deadline overtakes, and an equal or later one waits', () => {
  const others = [job('hourly', 0, 1), job('daily', 0, 24), job('weekly', 0, 168)]
  assert.equal(plan(...running(4, 1, 24), ...others), ['+hourly'])
})

test('of equal deadlines, the smaller volume goes first', () => {
  const small = job('small', 0, 24)
  assert.equal(plan(...running(4, 1, 24), { ...small, urgency: { ...small.urgency!, bytes: 1 } }), [
    '+small',
  ])
})

test('a job that has just missed its deadline stays urgent, and one that takes days does not', () => {
  assert.equal(plan(...running(4, 1, 1), job('daily', 0, 24)), [])
  assert.equal(plan(...running(4, 48, 1), job('daily', 0, 24)), ['+daily'])
})

test('a manual backup starts at once, but does not keep its place', () => {
  assert.equal(plan(...running(4, 0.1, 1), job('manual', 0, null)), ['+manual'])
  assert.equal(plan(...running(4, 2, null), job('hourly', 0, 1)), ['+hourly'])
})

test('beyond twice the turns, the least urgent job is interrupted, unless it is a restore', () => {
  const oldest = job('oldest', 90, 1, { isRunning: true })
  assert.equal(plan(oldest, ...running(7, 9, 1), job('hourly', 0, 1)), ['-oldest'])
  const kind = 'restore'
  assert.equal(plan(...running(8, 9, 1, { kind }), job('hourly', 0, 1, { kind })), [])
})

test.run()
