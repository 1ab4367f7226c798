// Checks that any two requests which overlap act as if one had come first. serial-outcomes.test.ts has the
// pairs in which an object is deleted or renamed.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { RequestRaces } from '../../helpers/fixtures/request-races.ts'

const test = suite('serial outcomes of all pairs')

test('a request that another overtakes does what it does after that one', async () => {
  const races = await RequestRaces.start()
  const faults: string[] = []
  for (const held of races.effective)
    for (const other of races.effective)
      faults.push(...[(await races.race(held, other)) ?? []].flat())
  await races.close()
  assert.equal(faults, [])
})

test.run()
