// Tests the computation of the space that a volume uses.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { usedBytes } from '../../../src/services/volume/volume-view.ts'
import {
  addDisk,
  addPeer,
  makePg,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'

const used = suite('used bytes of a volume')

/** Sets up five disks and three replicas. The PGs hold 10, 20, 30 and 40 bytes. */
function fivePeers() {
  const state = threePeers()
  for (const name of ['p4', 'p5']) addDisk(state, addPeer(state, name))
  const rows = [
    [1, 2, 3],
    [2, 3, 4],
    [3, 4, 5],
    [4, 5, 1],
  ]
  state.policies[0]!.pgs = rows.map((members, index) => makePg(index, members))
  const volume = makeVolume(7, 'db', 1)
  const written: Record<string, number> = {}
  rows.forEach((members, index) => {
    for (const disk of members) written[disk] = (written[disk] ?? 0) + 10 * (index + 1)
  })
  return { state, volume, written }
}

used('counts each PG once across all replicas', () => {
  const { state, volume, written } = fivePeers()
  assert.equal(usedBytes(state, volume, written), { bytes: 100, stored: 300, isEstimate: false })
})

used('is an estimate if replicas are missing, and null without any report', () => {
  const { state, volume, written } = fivePeers()
  const { 5: _, ...others } = written
  assert.is(usedBytes(state, volume, others)?.isEstimate, true)
  assert.is(usedBytes(state, volume, {}), null)
  state.policies[0]!.pgs[0]!.in_sync.pop()
  assert.is(usedBytes(state, volume, written)?.isEstimate, true)
})

used.run()
