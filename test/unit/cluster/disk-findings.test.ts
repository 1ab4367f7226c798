import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { diskFullFindings, type Fullness } from '../../../src/cluster/health/disk-findings.ts'
import type { MemberState } from '../../../src/data/state.ts'
import { addDisk, threePeers } from '../../helpers/cluster-fixture.ts'

const space = suite('space')

/** Whether it is said of these disks that they are full: 3 holds data, 4 is empty. */
function told(standing: MemberState): boolean[] {
  const state = threePeers()
  addDisk(state, 3)
  for (const disk of state.disks) disk.state = standing
  const full = (disk: number) => new Map<number, Fullness>([[disk, 'data']])
  return [3, 4].map(disk => diskFullFindings(state, full(disk)).length > 0)
}

space('a disk of which nothing is wanted any more is not called full', () => {
  assert.equal(told('in'), [true, true])
  assert.equal(told('draining'), [true, false], 'writes go there until it is left')
  assert.equal(told('out'), [false, false])
})

space.run()
