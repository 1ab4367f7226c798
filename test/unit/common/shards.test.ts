// Tests the notation of erasure codes, and how the redundancy of a PG is counted.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { parseErasureCode } from '../../../src/common/erasure-code.ts'
import type { ShoalError } from '../../../src/common/errors.ts'
import { countInSync, countUsable, isRecovering } from '../../../src/common/shards.ts'
import { makePg } from '../../helpers/fixtures/cluster-fixture.ts'
import { codedPg } from '../../helpers/fixtures/erasure-fixture.ts'

const all = () => true

test('codes from 2+1 to 12+4 are accepted, and the error for any other names the limits', () => {
  assert.equal(parseErasureCode('2+1'), { data: 2, parity: 1 })
  assert.equal(parseErasureCode('12+4'), { data: 12, parity: 4 })
  for (const text of [
    '',
    '4',
    '4+',
    '4-2',
    '4+2+1',
    ' 4+2',
    '4.5+2',
    '1+1',
    '13+2',
    '4+0',
    '4+5',
  ]) {
    assert.throws(
      () => parseErasureCode(text),
      ({ code, why, next }: ShoalError) =>
        code === 'bad_request' && /2 to 12 data shards and 1 to 4 parity/.test(`${why} ${next}`),
      text,
    )
  }
})

test('a leaving member and its successor count once, but every replica counts', () => {
  const pg = codedPg('1:0 2:1- 4:2 3:2')
  assert.is(countInSync(pg), 2)
  assert.is(
    countUsable(pg, disk => disk !== 3),
    2,
  )
  assert.is(
    countUsable(pg, disk => disk !== 1),
    1,
  )
  assert.is(countUsable(codedPg('1:0 2:1! 3:2'), all), 2)
  assert.is(countUsable(makePg(0, [1, 2, 3, 4], [1, 3, 4]), all), 3)
})

test('only a PG that has given up its unusable members is recovering', () => {
  assert.ok(isRecovering(codedPg('1:0 2:1+ 3:2+'), 2, all))
  assert.not(isRecovering(codedPg('1:0 2:1+ 3:2+'), 2, disk => disk !== 1))
  assert.not(isRecovering(codedPg('1:0 2:1 3:2+'), 2, disk => disk !== 2))
})

test.run()
