// Tests the times that `shoal backup restore --at` accepts.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parsePastTime } from '../../../src/common/past-time.ts'

const test = suite('past times')
const nowMs = new Date(2030, 1, 1, 9, 30).getTime()

test('a day, a minute and a second each stand for their end', () => {
  const endOfJanuary = new Date(2030, 1, 1).getTime() - 1
  for (const text of ['yesterday', '2030-01-31', '2030-01-31 23:59', '2030-01-31T23:59:59'])
    assert.is(parsePastTime(text, nowMs), endOfJanuary, text)
  assert.is(
    parsePastTime('2030-01-31T14:00:00.250+02:00', nowMs),
    Date.UTC(2030, 0, 31, 12, 0, 0, 250),
  )
  assert.is(parsePastTime('6h', nowMs), nowMs - 6 * 3_600_000)
})

test('a time of day is of today, unless it follows yesterday', () => {
  assert.is(parsePastTime('yesterday 14:10', nowMs), new Date(2030, 0, 31, 14, 11).getTime() - 1)
  for (const text of ['9:05', '09:05', 'today 09:05:59'])
    assert.is(parsePastTime(text, nowMs), new Date(2030, 1, 1, 9, 6).getTime() - 1, text)
})

test('anything else is a usage error', () => {
  for (const text of [
    '',
    'tomorrow',
    '2030-02-30',
    '2030-01-31 25:00',
    '31.01.2030',
    '6x',
    'yesterday 25:00',
  ])
    assert.throws(
      () => parsePastTime(text, nowMs),
      (error: { code: string }) => error.code === 'usage',
      text,
    )
})

test.run()
