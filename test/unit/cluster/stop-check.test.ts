// Tests the checks of whether a peer can be stopped safely.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { availableDisks, noObservations, type Observations } from '../../../src/data/presence.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { safeToRemove } from '../../../src/disk/removal.ts'
import { okToStop } from '../../../src/services/cluster/membership/stop-check.ts'
import { maxReplicasWithout } from '../../../src/services/cluster/placement-input.ts'
import { addDisk, addPeer, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const stop = suite('stop check')

function of(
  peer: number,
  change: (state: ClusterState) => void = () => undefined,
  seen: Observations = noObservations,
) {
  const state = threePeers()
  change(state)
  return okToStop(state, state.peers[peer - 1]!, seen)
}

stop('one of three peers can be stopped', () => {
  assert.equal(of(2), { ok: true, reasons: [] })
})

stop('objects if the quorum would be lost', () => {
  const check = of(2, state => {
    state.peers[2]!.state = 'down'
  })
  assert.match(check.reasons[0]!, 'the quorum would be lost (remaining voters: p1)')
  assert.match(check.reasons[1]!, 'blocks reads and writes', 'its replicas could not be evicted')
})

stop('objects if writes would block or the last replica would be unavailable', () => {
  const few = of(2, state => {
    state.policies[0]!.pgs[0]!.in_sync = [1, 2]
  })
  assert.equal(few.reasons, [
    'policy default: 1 placement groups would have fewer than 2 replicas in sync, which blocks writes',
  ])
  const none = of(2, state => {
    state.policies[0]!.pgs[0]!.in_sync = [2]
  })
  assert.match(none.reasons[0]!, 'no other in-sync replica')
})

stop('the only replica left is needed, also while it waits to be vouched for', () => {
  const state = threePeers()
  state.peers[1]!.state = 'down'
  for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  const seen = { ...noObservations, isUnverified: (disk: number) => disk === 1 }
  const available = availableDisks(state, seen)
  const removal = safeToRemove(state, state.disks[0]!, available, maxReplicasWithout)
  for (const { reasons } of [okToStop(state, state.peers[0]!, seen), removal])
    assert.match(reasons.join(), 'no other in-sync replica')
})

stop('ignores replicas whose store is not serving', () => {
  const closed: Observations = {
    ...noObservations,
    storeState: disk => (disk === 1 ? 'failed' : 'open'),
  }
  const alone = (state: ClusterState) => {
    state.voters = [1]
    state.policies[0]!.min_in_sync = 1
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [1, 2]
  }
  assert.match(of(2, alone, closed).reasons.join(), 'no other in-sync replica')
  assert.is(of(2, alone).ok, true)
})

stop('ignores in-sync replicas on peers or disks that are down', () => {
  const isFour = (state: ClusterState) => void addPeer(state, 'p4')
  assert.is(of(2, isFour).ok, true)
  const peerAway = of(2, state => {
    isFour(state)
    state.voters = [1]
    state.peers[2]!.state = 'down'
  })
  assert.match(peerAway.reasons[0]!, 'which blocks writes')
  const diskAway = of(2, state => {
    state.disks[0]!.state = 'down'
    state.disks[2]!.state = 'down'
  })
  assert.match(diskAway.reasons[0]!, 'have no other in-sync replica')
  const state = threePeers()
  for (const peer of state.peers.slice(1)) peer.state = 'down'
  const available = availableDisks(state, noObservations)
  const { reasons } = safeToRemove(state, state.disks[0]!, available, maxReplicasWithout)
  assert.match(reasons[0]!, 'no other in-sync replica')
})

stop('treats a silent draining peer as down, although its state is still draining', () => {
  const draining = (state: ClusterState) => {
    addPeer(state, 'p4')
    state.voters = [1]
    state.peers[2]!.state = 'draining'
    for (const pg of state.policies[0]!.pgs) pg.in_sync = [2, 3]
  }
  const isSilent = (peer: number) => peer === 3
  assert.match(of(2, draining).reasons[0]!, 'which blocks writes')
  const found = of(2, draining, { ...noObservations, isPeerUnreachable: isSilent })
  assert.match(found.reasons[0]!, 'no other in-sync replica')
})

stop('lists the volumes that are attached on the peer', () => {
  const check = of(2, state => {
    const attachment = { peer: 2, generation: 1, via: 'ublk', read_only: false, queues: 0 } as const
    state.volumes.push({ ...makeVolume(1, 'db'), attachments: [attachment] })
  })
  assert.equal(check.reasons, ['volumes attached on it would become unavailable: db'])
})

stop('an iSCSI gateway can be stopped while another one serves its exports', () => {
  const reasons = (peers: number[], failedPortal?: number) =>
    of(2, state => {
      const attachment = { generation: 1, via: 'export', read_only: false, queues: 0 } as const
      const attachments = peers.map(peer => ({ peer, ...attachment }))
      state.volumes.push({ ...makeVolume(1, 'lun'), attachments })
      state.iscsi.portals = peers.map(peer => ({
        peer,
        address: `10.0.0.${peer}:3260`,
        report: { sealing_key: '', error: peer === failedPortal ? 'address in use' : null },
      }))
      const gateways = peers.map(peer => ({ peer, tag: peer }))
      const settings = { last_tag: 3, access: [], is_enabled: true, was_shared: false }
      state.iscsi.targets.push({ id: 1, volume: 1, name: 'iqn.lun', gateways, ...settings })
    }).reasons
  assert.equal(reasons([1, 2]), [])
  assert.equal(reasons([1, 2], 1), ['no other peer could serve iSCSI export lun now'])
  assert.equal(reasons([2]), ['volumes attached on it would become unavailable: lun'])
})

stop('a restart accepts the attached volumes, but no other consequence', () => {
  const state = threePeers()
  const attachment = { peer: 2, generation: 1, via: 'ublk', read_only: false, queues: 0 } as const
  state.volumes.push({ ...makeVolume(1, 'db'), attachments: [attachment] })
  const check = () => okToStop(state, state.peers[1]!, noObservations, true)
  assert.equal(check(), { ok: true, reasons: [] })
  state.peers[2]!.state = 'down'
  assert.match(check().reasons.join(), /quorum would be lost.*blocks reads and writes/)
})

stop('a restart waits for the migration of a machine with a vhost-user disk', () => {
  const state = threePeers()
  const volume = makeVolume(1, 'vm')
  const endpoint = { type: 'vhost_user', path: '/run/vhost.d/vm~1.sock' } as const
  state.volumes.push(volume)
  state.exports.push({ id: 1, volume: 1, peer: 2, endpoint, owner: { type: 'operator' } })
  const reasons = (peer: number) =>
    okToStop(state, state.peers[peer - 1]!, noObservations, true).reasons
  assert.equal(reasons(2), [])
  volume.is_handing_over = true
  assert.equal([reasons(1), reasons(2)], [[], ['the virtual machine that uses vm is migrating']])
})

stop('objects if no leader is reachable', () => {
  const check = of(2, state => {
    state.reachable = false
  })
  assert.is(check.ok, false)
})

stop('only an empty disk is safe to remove; otherwise the obstacle is named', () => {
  const state = threePeers()
  const check = (id: number) => {
    const disk = state.disks.find(one => one.id === id)!
    return safeToRemove(state, disk, availableDisks(state, noObservations), maxReplicasWithout)
  }
  assert.match(check(3).reasons[0]!, 'that no other disk can take')
  addDisk(state, addPeer(state, 'p4'))
  assert.equal(check(4), { safe: true, reasons: [] })
  assert.match(check(3).reasons[0]!, 'move them first: shoal disk drain 3')
  state.disks[2]!.state = 'draining'
  assert.match(check(3).reasons[0]!, 'wait for the drain: shoal task show drain-disk-3')
  state.policies[0]!.pgs[0]!.in_sync = [3]
  assert.match(check(3).reasons[0]!, 'no other in-sync replica')
})

stop.run()
