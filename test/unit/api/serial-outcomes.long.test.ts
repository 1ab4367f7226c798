// Checks that any two requests which overlap act as if one had come first, and so do a request and a pass of
// a loop. serial-outcomes.test.ts has the pairs in which an object is deleted or renamed.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { LoopRaces } from '../../helpers/fixtures/loop-races.ts'
import { RequestRaces } from '../../helpers/fixtures/request-races.ts'

const test = suite('serial outcomes of all pairs')

/** A task is bound to the project that has its destination when the request arrives. */
function hasLostItsProject(held: string, other: string, fault: string): boolean {
  return held === 'import.download' && other === 'project.delete' && /gives conflict,/.test(fault)
}

test('a request that another overtakes does what it does after that one', async () => {
  const races = await RequestRaces.start()
  const faults: string[] = []
  for (const held of races.effective) {
    for (const other of races.effective) {
      const fault = await races.race(held, other)
      if (fault && !hasLostItsProject(held.operation, other.operation, fault)) faults.push(fault)
    }
  }
  await races.close()
  assert.equal(faults, [])
})

function mayBeOutdated(task: string, operation: string): boolean {
  // An alert reports the health of a moment ago, and the next pass reports what has changed since.
  if (task === 'evaluate the alerts') return true
  // Waiting for the first snapshot of a new schedule would only delay a reset that is due.
  return task === 'reset the clones of the schedules' && operation === 'named_schedule.set'
}

test('a pass of a loop and a request that overtake each other write nothing that is outdated', async () => {
  const races = await RequestRaces.start()
  const loops = await LoopRaces.start(races)
  const faults: (string | null)[] = []
  for (const task of loops.effective) {
    for (const request of races.effective) {
      if (!mayBeOutdated(task, request.operation))
        faults.push(await loops.overtakePass(task, request))
      faults.push(await loops.overtakeRequest(request, task))
    }
  }
  await races.close()
  assert.equal(faults.filter(Boolean), [])
})

test.run()
