// Checks, for every route, that `changed` in a reply tells whether that request has changed the cluster.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import { RequestRaces } from '../../helpers/fixtures/request-races.ts'

test('of two equal requests, only the one that changes the cluster says so', async () => {
  const races = await RequestRaces.start()
  const faults: string[] = []
  let repeatable = 0
  for (const request of races.effective) {
    const runs = await races.changesOf(request)
    // Each silence ends later than the one before.
    if (!runs || request.operation === 'alert.silence') continue
    const { first, repeated, raced } = runs
    if (first.changed === false && first.differs) faults.push(`${request.title} hides its change`)
    for (const [how, run] of Object.entries({ repeated, raced }))
      if (run.changed !== undefined && run.changed !== run.differs)
        faults.push(`${request.title}, ${how}: changed is ${run.changed}`)
    if (raced.changed === false) repeatable++
  }
  await races.close()
  assert.equal(faults, [])
  assert.ok(repeatable > 30, `only ${repeatable} requests can be repeated`)
})

test.run()
