// Tests that a volume which a transfer has begun to fill never passes for a sound one, and that a stream
// is undone, whichever way its transfer ends.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { endpoints } from '../../../src/api/generated/endpoints.ts'
import { snapshotsOf } from '../../../src/data/state.ts'
import { type Site, simulate } from '../../sim/site.ts'
import { send } from '../../sim/world/api.ts'
import type { Peer } from '../../sim/world/peer.ts'
import { blockBytes } from '../../sim/world/storage.ts'

const test = suite('interrupted streams')
const stream = { to: 'tue', identities: null, size: blockBytes }

/** The requests that export a volume for writing, and what remains after an interruption. */
const fillers = [
  { name: 'transfer.receive', body: { volume: 'db', from: 'mon', ...stream }, remains: 'base' },
  { name: 'transfer.receive', body: { volume: 'new', from: null, ...stream }, remains: 'nothing' },
  { name: 'transfer.import', body: { volume: 'vm.partial' }, remains: 'mark' },
] as const

/** The ways in which a transfer on `peer` ends before it is complete. */
const interruptions: Record<string, (site: Site, peer: Peer, volume: string) => Promise<unknown>> =
  {
    'its client disappears': async () => undefined,
    'its daemon restarts': async (_, peer) => {
      peer.kill()
      peer.start()
    },
    'its peer is lost': async (_, peer) => peer.setPowered(false),
    'the operator fences its peer': ({ stage, cluster }, peer, name) =>
      stage.call(cluster, 'volume.fence', { params: { name }, body: { peer: peer.name } }),
  }

const volumeOf = ({ cluster }: Site, name: string) =>
  cluster.state.volumes.find(one => one.name === name && one.state === 'active')

async function stateOf({ stage, cluster }: Site, name: string): Promise<string> {
  return (await stage.require(cluster, 'volume.show', { params: { name } })).state
}

test('every request that starts a transfer is known to read, or is tested here', () => {
  const others = ['transfer.send', 'transfer.hold', 'transfer.end']
  const all = Object.keys(endpoints).filter(name => name.startsWith('transfer.'))
  assert.equal(all.sort(), [...new Set([...others, ...fillers.map(one => one.name)])].sort())
})

for (const { name, body, remains } of fillers) {
  for (const [title, interrupt] of Object.entries(interruptions)) {
    test(`${name} into ${body.volume} leaves no mixed volume if ${title}`, () =>
      simulate(async site => {
        const { stage, cluster, world } = site
        const content = () => cluster.storage.content(cluster.state, volumeOf(site, body.volume)!)
        await stage.createVolume(cluster, 'db')
        await stage.createVolume(cluster, 'vm.partial', { 'shoal.import': 'vm' })
        await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['db@mon'] } })
        const before = volumeOf(site, body.volume) && content()
        const peer = cluster.peers.find(one => one !== cluster.leader)!
        await send(world.outside, peer, { name, input: { body }, token: null, limitMs: 60_000 })
        cluster.storage.write(volumeOf(site, body.volume)!, 0, 666)
        assert.is(await stateOf(site, body.volume), 'incomplete')

        await interrupt(site, peer, body.volume)
        await world.pass(120_000)
        if (remains === 'nothing') return assert.not(volumeOf(site, body.volume))
        const isIncomplete = (await stateOf(site, body.volume)) === 'incomplete'
        assert.is(isIncomplete, remains === 'mark')
        if (remains === 'base') assert.is(content(), before)
      }))
  }
}

test('a complete stream leaves its snapshot, and no mark', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await stage.createVolume(cluster, 'db')
    await stage.require(cluster, 'snapshot.create', { body: { snapshots: ['db@mon'] } })
    const [peer, call] = [cluster.peers[0], { token: null, limitMs: 60_000 }]
    const input = { body: fillers[0].body }
    const { id } = await send(world.outside, peer, { name: 'transfer.receive', input, ...call })
    cluster.storage.write(volumeOf(site, 'db')!, 0, 666)
    const end = { params: { id }, body: { complete: true } }
    await send(world.outside, peer, { name: 'transfer.end', input: end, ...call })
    await world.pass(120_000)
    const volume = volumeOf(site, 'db')!
    assert.equal([snapshotsOf(volume).map(one => one.name), volume.labels], [['mon', 'tue'], {}])
    assert.match(cluster.storage.content(cluster.state, volume), /^666 /)
  }))

test.run()
