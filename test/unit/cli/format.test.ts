import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { aboutText } from '../../../src/cli/format/events.ts'
import { diskText, peerText, policyText, volumeText } from '../../../src/cli/format/resources.ts'
import { peerView, policyView } from '../../../src/cluster/views.ts'
import { volumeView } from '../../../src/volume/volume-view.ts'
import { startApi } from '../../helpers/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/cluster-fixture.ts'

const show = suite('show')

show('a peer in maintenance says until when', () => {
  const state = threePeers()
  const peer = state.peers[1]!
  const text = () => peerText(peerView(state, peer, 'up'))
  assert.not.match(text(), /until/)
  peer.maintenance_until_ms = Date.UTC(2026, 0, 2)
  assert.match(text(), /maintenance +until 2026-01-02T00:00:00\.000Z/)
})

show('a fenced device is to be detached by a name that cannot mean the one that serves', () => {
  const state = threePeers()
  const held = { peer: 1, generation: 7, via: 'ublk' as const, read_only: false, queues: 1 }
  const fencedAt = (peer: number) => {
    const fenced = [{ peer, generation: 5 }]
    const volume = { ...makeVolume(9, 'db'), attachment: held, fenced }
    return /fenced +(.*)/.exec(volumeText(volumeView(state, volume, null, () => 'up')))![1]
  }
  assert.is(fencedAt(2), 'p2: there, shoal detach db')
  assert.is(fencedAt(1), 'p1: there, shoal device list; detach by its path what is fenced')
})

show('an event is about one thing, whatever its subject tells programs', () => {
  assert.is(aboutText('scrub:13 disk:3 blocks:2048 bad:0 repaired:0'), 'disk 3')
  assert.is(aboutText('volume:1 blocks:7+2,12+1'), 'volume 1')
  assert.is(aboutText('policy default'), 'policy default')
})

show('a policy says how reads are answered', () => {
  const state = threePeers()
  const policy = state.policies[0]!
  for (const reads of ['lease', 'confirmed'] as const)
    assert.match(
      policyText(policyView(state, { ...policy, reads })),
      new RegExp(`^reads +${reads}$`, 'm'),
    )
})

show('a disk that does not serve says why', async () => {
  const reason = '/srv/disk1: TooSmall'
  const fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    data.localDisk = { state: 'failed', reason }
  })
  try {
    const disk = await fixture.api.call('disk.show', { params: { id: 1 } })
    assert.is(disk.reason, reason)
    assert.match(diskText(disk), /state +failed\nreason +\/srv\/disk1: TooSmall\n/)
  } finally {
    await fixture.close()
  }
})

show.run()
