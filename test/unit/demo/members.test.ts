// Tests how the demo detects peers that were removed from its cluster.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { markRemoved } from '../../../src/clients/demo/members.ts'
import { planDemo } from '../../../src/clients/demo/plan.ts'
import { demoView, formatDemo } from '../../../src/clients/demo/view.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { peerView } from '../../../src/services/cluster/views.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const members = suite('demo membership')

/** Peers p1 to p4, of which p4 has never joined. */
function fourPeers() {
  const request = { dir: '/d', peers: 4, disks: 1, disk_size: 2 ** 31, has_volume: true }
  const demo = planDemo(request, undefined, () => 1)
  for (const [index, peer] of demo.peers.entries()) peer.id = index < 3 ? index + 1 : null
  return demo
}

const listOf = (state: ClusterState) => state.peers.map(peer => peerView(state, peer, 'up'))

function removed(lists: ReturnType<typeof listOf>[]) {
  return markRemoved(fourPeers(), lists)?.peers.map(peer => peer.removed ?? null)
}

members('only peer lists with a leader are trusted', () => {
  const now = threePeers()
  now.peers.splice(2, 1)
  const old = { ...threePeers(), leader: null }
  old.peers.splice(0, 1)
  assert.equal(removed([listOf(old), listOf(now)]), [null, null, 'gone', null])
  assert.is(removed([listOf(old), []]), undefined)
})

members('a peer whose data is still being rebuilt is leaving, not gone', () => {
  const state = threePeers()
  state.peers[1]!.state = 'out'
  assert.equal(removed([listOf(state)]), [null, 'leaving', null, null])
})

members('a removed peer is shown as removed until it rejoins', () => {
  const state = threePeers()
  state.peers.splice(2, 1)
  const without = markRemoved(fourPeers(), [listOf(state)])!
  assert.match(formatDemo(demoView(without, null)), /^p3 {2}removed from the cluster$/m)
  const back = markRemoved(without, [listOf(threePeers())])!
  assert.equal(back, fourPeers())
})

members.run()
