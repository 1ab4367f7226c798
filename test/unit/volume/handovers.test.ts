// Tests when a handover from p1 to p2 ends by itself. It uses the real state machine, and a clock of its own.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { Handovers } from '../../../src/services/volume/handovers.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('handovers')
const [source, destination] = [1, 2]
let fixture: ApiFixture
let nowMs = 0

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'vm')] }
    data.selfId = source
  })
  const device = {
    type: 'attach',
    volume: 1,
    via: 'ublk',
    read_only: false,
    queues: 1,
    takeover: null,
  } as const
  for (const [peer, handover_from] of [
    [source, null],
    [destination, source],
  ] as const)
    await fixture.cluster.change(() => ({
      ...device,
      peer,
      options: { handover_from, boot: null, no_probe: true },
    }))
})
test.after.each(() => fixture.close())

/** Returns the timers of a peer on which a process has the device open, or none has. */
function on(peer: number, use: 'open' | 'unused'): Handovers {
  return new Handovers(fixture.cluster, {
    clock: { monotonicMs: () => nowMs },
    selfId: () => peer,
    release: async ({ id, attachments }) => {
      if (use === 'open') throw new ShoalError('busy', 'the device is open')
      const { generation } = attachments.find(one => one.peer === peer)!
      await fixture.cluster.change(() => ({ type: 'detach', volume: id, peer, generation }))
    },
  })
}

/** Lets the peers check once per minute, and returns those that have the volume afterwards. */
async function holdersAfter(minutes: number, ...peers: Handovers[]): Promise<number[]> {
  for (let minute = 0; minute < minutes; minute++) {
    nowMs += 60_000
    for (const peer of peers) await peer.check()
  }
  return (await fixture.cluster.state()).volumes[0]!.attachments.map(one => one.peer)
}

test('after a failed migration the destination leaves, and the source stays even if it is idle', async () => {
  const peers = [on(source, 'unused'), on(destination, 'unused')]
  assert.equal(await holdersAfter(10, ...peers), [source, destination])
  assert.equal(await holdersAfter(1, ...peers), [source])
  assert.equal(await holdersAfter(30, ...peers), [source])
  const { volumes, events } = await fixture.cluster.state()
  assert.equal([volumes[0]!.shared, events.at(-1)!.code], [false, 'handover_expired'])
})

test('after a successful one the source leaves', async () => {
  assert.equal(await holdersAfter(21, on(source, 'unused'), on(destination, 'open')), [destination])
})

test('a long migration continues, and is reported after an hour', async () => {
  const peers = [on(source, 'open'), on(destination, 'open'), on(3, 'unused')]
  const warnings = async () =>
    peers[2]!.findings(await fixture.cluster.state()).map(one => one.code)
  await holdersAfter(60, ...peers)
  assert.equal(await warnings(), [])
  assert.equal(await holdersAfter(1, ...peers), [source, destination])
  assert.equal(await warnings(), ['handover_stale'])
})

test('the time in which a peer could not check does not count', async () => {
  const peer = on(destination, 'unused')
  await holdersAfter(5, peer)
  nowMs += 3_600_000
  assert.equal(await holdersAfter(10, peer), [source, destination])
})

test('a destination that stays down is fenced', async () => {
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  const peer = on(source, 'open')
  await holdersAfter(20, peer)
  const ended = holdersAfter(1, peer)
  await until(
    'the fence',
    async () => (await fixture.cluster.state()).volumes[0]!.fencing.length > 0,
  )
  // No head runs here that could confirm the fence.
  await fixture.mutate(state => {
    state.volumes[0]!.fencing = []
  })
  assert.equal(await ended, [source])
})

test('a destination that has completed the handover since the check is not fenced', async () => {
  await fixture.mutate(state => {
    state.peers[1]!.state = 'down'
  })
  const peer = on(source, 'open')
  await holdersAfter(20, peer)
  fixture.data.overrides.set('device.list', () => {
    const { generation } = fixture.data.state!.volumes[0]!.attachments[0]!
    fixture.data.apply({ type: 'detach', volume: 1, peer: source, generation })
    return []
  })
  assert.equal(await holdersAfter(1, peer), [destination])
})

test.run()
