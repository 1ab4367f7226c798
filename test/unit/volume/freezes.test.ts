// Tests which peer ends a freeze that was left behind, when the status reports one, and which tokens
// may freeze a guest.
import { test } from 'uvu'
import * as assert from 'uvu/assert'
import type { Command } from '../../../src/data/command.ts'
import { withDocument } from '../../../src/data/documents.ts'
import type { VolumeRecord } from '../../../src/data/state.ts'
import { freezeFindings } from '../../../src/services/volume/health/freeze-findings.ts'
import { Freezer } from '../../../src/services/volume/snapshots/freezer.ts'
import { freezes, thawerOf } from '../../../src/state/documents/freezes.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addPeer, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, startTenants } from '../../helpers/fixtures/tenant-fixture.ts'

const freeze = { peer: 2, since_ms: 0 }

test('the thaw follows a guest that has migrated', () => {
  const thawer = (...peers: number[]) => {
    const attachments = peers.map(peer => ({ peer })) as VolumeRecord['attachments']
    const volume = { ...makeVolume(1, 'vm'), attachments, is_handing_over: peers.length > 1 }
    return thawerOf({ ...threePeers(), leader: 1 }, volume, freeze)
  }
  assert.equal([thawer(2), thawer(2, 3), thawer(3), thawer()], [2, null, 3, 1])
})

test('a freeze is an error once it has lasted for a minute', () => {
  const empty = { ...threePeers(), volumes: [makeVolume(1, 'vm')] }
  const state = withDocument(empty, freezes.write(empty, '1', freeze))
  const codesAt = (ms: number) => freezeFindings(state, ms).map(one => one.code)
  assert.equal([codesAt(30_000), codesAt(61_000)], [[], ['volume_frozen']])
})

/** Returns a freezer of the peer `self`, on which one guest has the devices of these volumes open. */
function freezerOf(fixture: ApiFixture, self: number, volumes: number[], thawed: number[] = []) {
  const guest = { pid: 77, devices: volumes.map(id => `/dev/ublkb${id}`) }
  return new Freezer(fixture.cluster, {
    selfId: () => self,
    findGuests: async () => [guest],
    whileGuestsFrozen: (_guests, _signal, work) => work(),
    whileFrozen: (_devices, _signal, work) => work(),
    thawGuest: async ({ pid }) => thawed.push(pid) > 0,
    thawDevice: async () => undefined,
  })
}

function attach(volume: number, peer: number): Command {
  return { type: 'attach', volume, peer, via: 'ublk', read_only: false, queues: 0, takeover: null }
}

test('a restricted client thaws a guest that has migrated to it, once', async () => {
  const state = { ...threePeers(), leader: 1, volumes: [makeVolume(1, 'vm')] }
  const client = addPeer(state, 'c1')
  const grants = [{ scope: { type: 'volume' as const, volume: 1 }, read_only: false }]
  Object.assign(state.peers.at(-1)!, { client: true, grants })
  const fixture = await startApi(data => Object.assign(data, { state, selfId: client }))
  try {
    await fixture.cluster.change(now => [attach(1, client), freezes.write(now, '1', freeze, 1)])
    const isRecorded = async () => freezes.get(await fixture.cluster.state(), '1') !== undefined
    const thawed: number[] = []
    const [leader, holder] = [freezerOf(fixture, 1, []), freezerOf(fixture, client, [1], thawed)]
    for (const one of [leader, holder, leader, holder])
      await one.thawLeftovers(await fixture.cluster.state())
    assert.equal([thawed, await isRecorded()], [[77], true])
    fixture.data.time = { time_ms: (await fixture.cluster.nowMs()) + 60_000 }
    await fixture.mutate(now => Object.assign(now, fixture.data.time))
    await leader.thawLeftovers(await fixture.cluster.state())
    assert.not.ok(await isRecorded())
  } finally {
    await fixture.close()
  }
})

test("a project's token cannot freeze a guest that also uses another's volume", async () => {
  const fixture = await startTenants()
  try {
    const ids: number[] = []
    for (const name of ['lab-data', 'lab-root', 'shop-root'])
      ids.push((await createVolume(fixture.api, name)).id)
    await fixture.cluster.change(() => ids.map(id => attach(id, 1)))
    fixture.services.freezer = freezerOf(fixture, 1, [ids[0]!, ids[2]!])
    const body = { snapshots: ['lab-data@s'], keep_ms: null, lock_ms: null, freeze: true }
    const { message, why } = await failure(fixture.lab.call('snapshot.create', { body }), 'denied')
    assert.match(message, 'freezing this guest')
    assert.not.match(why!, 'shop')
    const [data, root, foreign] = (await fixture.cluster.state()).volumes
    assert.not.ok(
      await freezerOf(fixture, 1, [data!.id, root!.id]).haveCommonGuest([data!], [foreign!]),
    )
  } finally {
    await fixture.close()
  }
})

test.run()
