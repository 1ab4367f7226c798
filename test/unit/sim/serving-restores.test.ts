// Attaches volumes while they are restored, in the simulated world. The test reports what a head would.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { volumeNamed } from '../../../src/data/state-delta.ts'
import { heldRequestFindings } from '../../../src/services/volume/health/held-requests.ts'
import { VolumeClients } from '../../sim/actors/volume-clients.ts'
import { setUp } from '../../sim/group-site.ts'
import { job, type Site, simulate, useLevel5 } from '../../sim/site.ts'
import { blockBytes } from '../../sim/world/storage.ts'

const test = suite('restores that serve clients')

const volumeOf = ({ cluster }: Site, name: string) => volumeNamed(cluster.state, name)!
const contentOf = (site: Site, name: string) =>
  site.cluster.storage.content(site.cluster.state, volumeOf(site, name))
const restores = async ({ stage, cluster }: Site) =>
  (await stage.require(cluster, 'backup.status', {})).restores

/** Returns whether the cluster has accepted the attachment. */
function attach(site: Site, name: string): boolean {
  const place = { volume: volumeOf(site, name).id, peer: site.cluster.state.voters[0]! }
  const options = { via: 'ublk', read_only: false, queues: 1, takeover: null } as const
  return 'applied' in site.cluster.commit({ type: 'attach', ...place, ...options }, 'client')
}

async function backUp(site: Site): Promise<void> {
  await site.setUp(null)
  await site.stage.require(site.cluster, 'backup.create', { body: job })
  await site.world.settle()
}

test('a cluster at level 5 keeps the volume from its clients until the end', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await useLevel5(site)
    await backUp(site)
    const body = { ...job, name: 'new' }
    const refusal = await stage.call(cluster, 'backup.restore', {
      body: { ...body, on_demand: true },
    })
    assert.is(refusal.outcome !== 'done' && refusal.error.code, 'unsupported')
    await stage.require(cluster, 'backup.restore', { body })
    assert.not(attach(site, 'new'))
    await world.settle()
    assert.is(contentOf(site, 'new'), contentOf(site, 'db'))
    assert.ok(attach(site, 'new'))
  }))

test('one client keeps the whole group of a cancelled rollback at the instant of its backup', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site, 3)
    const members = ['data', 'log', 'wal']
    const backedUp = members.map(name => contentOf(site, name))
    for (const name of members) cluster.storage.write(volumeOf(site, name), 0, 999)
    cluster.ioMsMax = 60_000
    const selector = { target: 'vault', volume: 'log', rollback: true }
    await stage.require(cluster, 'backup.restore_group', { body: selector })
    assert.ok(attach(site, 'log'))
    const reply = await stage.require(cluster, 'backup.cancel', { body: { volume: 'data' } })
    assert.is(reply.cancelled, 'copying')
    assert.ok((await restores(site)).every(one => one.state === 'on_demand' && !one.task))
    assert.ok((await site.codes()).includes('restore_incomplete'), 'they get no backups')
    cluster.ioMsMax = 10
    for (const name of members)
      await stage.require(cluster, 'backup.restore', {
        body: { target: 'vault', volume: name, name, resume: true },
      })
    await world.pass(120_000)
    assert.equal([await restores(site), members.map(name => contentOf(site, name))], [[], backedUp])
  }))

test('after a recovery of the cluster, a restore with clients waits for the operator', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await backUp(site)
    const body = { ...job, name: 'new' }
    await stage.require(cluster, 'backup.restore', { body: { ...body, on_demand: true } })
    attach(site, 'new')
    await world.pass(5_000)
    cluster.commit({ type: 'raise_incarnation', expected: cluster.state.incarnation }, 'data')
    const { id: volume, head, size_bytes } = volumeOf(site, 'new')
    const report = { kind: 'wanted', offset: 0, length: blockBytes } as const
    cluster.commit({ type: 'report_layers', volume, head_epoch: head.epoch, report }, 'data')
    await world.pass(30_000)
    assert.equal(volumeOf(site, 'new').fill!.damaged, [[0, size_bytes]])
    assert.ok((await site.codes()).includes('restore_incomplete'))
    await stage.require(cluster, 'backup.restore', { body: { ...body, resume: true } })
    await world.pass(30_000)
    assert.equal([await restores(site), contentOf(site, 'new')], [[], contentOf(site, 'db')])
  }))

test('a restore continues while the peer of its client is shut down', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await backUp(site)
    site.bucket.fault = 'slow'
    await stage.require(cluster, 'backup.restore', { body: { ...job, name: 'new' } })
    const [clients, peer] = [new VolumeClients(cluster, () => undefined), cluster.peers[0]!]
    const { id } = volumeOf(site, 'new')
    assert.ok(clients.attach(id, peer.id) && clients.release(id))
    cluster.commit({ type: 'leave_peer', peer: peer.id, process: '0'.repeat(32) }, 'data')
    peer.setPowered(false)
    assert.ok(volumeOf(site, 'new').fill!.missing.length > 0)
    site.bucket.fault = null
    await world.pass(30_000)
    assert.equal([await restores(site), contentOf(site, 'new')], [[], contentOf(site, 'db')])
    assert.is(volumeOf(site, 'new').attachments[0]!.peer, peer.id)
  }))

test('a read that waits for the target is blamed on it, and is answered soon after its return', () =>
  simulate(async site => {
    const { stage, cluster, world, bucket } = site
    await backUp(site)
    const body = { ...job, name: 'new', on_demand: true }
    await stage.require(cluster, 'backup.restore', { body })
    const [clients, volume] = [
      new VolumeClients(cluster, () => undefined),
      volumeOf(site, 'new').id,
    ]
    bucket.fault = 'down'
    clients.attach(volume, 1)
    clients.submit({ volume, index: 0 })
    await world.outside.sleep(120_000)
    assert.is((await restores(site))[0]!.state, 'failed')
    const [held] = heldRequestFindings(cluster.state, 1, [{ volume, hold: { type: 'replicas' } }])
    assert.match(held!.message, 'the restore has not fetched')
    bucket.fault = null
    await world.outside.sleep(3_000)
    assert.equal(clients.waiting, [])
    await world.settle()
    assert.not((await site.codes()).includes('restore_failed'))
  }))

test('a cancellation during an outage of the target leaves a whole group on demand', () =>
  simulate(async site => {
    const { stage, cluster, world, bucket } = site
    await setUp(site, 3)
    cluster.ioMsMax = 60_000
    const body = { target: 'vault', volume: 'log', suffix: '-new' }
    await stage.require(cluster, 'backup.restore_group', { body })
    bucket.fault = 'down'
    assert.ok(attach(site, 'log-new'))
    await stage.require(cluster, 'backup.cancel', { body: { volume: 'data-new' } })
    await world.outside.sleep(120_000)
    cluster.ioMsMax = 10
    bucket.fault = null
    await world.outside.sleep(60_000)
    const states = (await restores(site)).map(one => [one.state, one.has_clients])
    assert.equal(states, Array(3).fill(['on_demand', true]))
  }))

test.run()
