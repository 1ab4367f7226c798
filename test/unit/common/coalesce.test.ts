// Tests that callers share a query only if it starts after their call.
import { setImmediate } from 'node:timers/promises'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { coalesce } from '../../../src/common/coalesce.ts'

const test = suite('coalesce')

test('callers that arrive during a run share the next one, even if that run fails', async () => {
  const runs: { resolve: (value: string) => void; reject: (reason: string) => void }[] = []
  const ask = coalesce(
    () => new Promise<string>((resolve, reject) => runs.push({ resolve, reject })),
  )
  const first = ask().catch(String)
  await setImmediate()
  const later = [ask(), ask()]
  await setImmediate()
  assert.is(runs.length, 1)
  runs[0]!.reject('failed')
  await setImmediate()
  assert.is(runs.length, 2)
  runs[1]!.resolve('fresh')
  assert.equal(await Promise.all([first, ...later]), ['failed', 'fresh', 'fresh'])
})

test.run()
