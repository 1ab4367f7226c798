// Tests the warning that a planned change does not fit on the disks.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { PolicyOutput } from '../../../src/placement/index.ts'
import { noSpaceWarnings } from '../../../src/services/cluster/capacity/plan-fit.ts'
import { addDisk, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

/** Returns the warnings for moving 1,000 bytes from disk 3 to an empty disk with `free` bytes. */
function warnings(free: number, to = 4): string[] {
  const state = threePeers()
  addDisk(state, 3)
  state.volumes.push(makeVolume(1, 'db'))
  const { id, pgs } = state.policies[0]!
  const planned = { name: id, table: pgs.map(() => [1, 2, to]) } as PolicyOutput
  const spaces = new Map([1, 2, 3].map(disk => [disk, { used: 1000, free: 10 }]))
  spaces.set(4, { used: 0, free })
  return noSpaceWarnings(state, [planned], spaces).map(warning => warning.message)
}

test('only a disk that receives data and ends up beyond the threshold is named', () => {
  assert.match(warnings(1100)[0]!, 'it would fill disk 4 beyond 90 %')
  assert.equal(warnings(1120), [])
  assert.equal(warnings(1, 3), [], 'the other disks are nearly full, but nothing moves')
})

test.run()
