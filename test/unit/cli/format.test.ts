// Tests the text output of the show and event commands.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  formatDisk,
  formatPeer,
  formatPolicy,
  formatVolume,
} from '../../../src/cli/format/resources.ts'
import { peerView, policyView } from '../../../src/services/cluster/views.ts'
import { volumeView } from '../../../src/services/volume/volume-view.ts'
import { startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const format = suite('format')

format('a peer in maintenance shows the end time', () => {
  const state = threePeers()
  const peer = state.peers[1]!
  const text = () => formatPeer(peerView(state, peer, 'up'))
  assert.not.match(text(), /until/)
  peer.maintenance_until_ms = Date.UTC(2026, 0, 2)
  assert.match(text(), /maintenance +until 2026-01-02T00:00:00\.000Z/)
})

format('the hint for a fenced device never refers to the working device', () => {
  const state = threePeers()
  const held = { peer: 1, generation: 7, via: 'ublk' as const, read_only: false, queues: 1 }
  const fencedAt = (peer: number) => {
    const fenced = [{ peer, generation: 5 }]
    const volume = { ...makeVolume(9, 'db'), attachments: [held], fenced }
    return /fenced +(.*)/.exec(formatVolume(volumeView(state, volume, null, () => 'up')))![1]
  }
  assert.is(fencedAt(2), 'p2 (run there: shoal detach db)')
  assert.is(
    fencedAt(1),
    'p1 (run there: shoal device list, then detach the fenced device by its path)',
  )
})

format('a policy shows its read mode', () => {
  const state = threePeers()
  const policy = state.policies[0]!
  for (const reads of ['lease', 'confirmed'] as const)
    assert.match(
      formatPolicy(policyView(state, { ...policy, reads })),
      new RegExp(`^reads +${reads}$`, 'm'),
    )
})

format('a failed disk shows the reason', async () => {
  const reason = '/srv/disk1: TooSmall'
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    data.localDisk = { state: 'failed', reason }
  })
  try {
    const disk = await fixture.api.call('disk.show', { params: { id: 1 } })
    assert.is(disk.reason, reason)
    assert.match(formatDisk(disk), /state +failed\nreason +\/srv\/disk1: TooSmall\n/)
  } finally {
    await fixture.close()
  }
})

format.run()
