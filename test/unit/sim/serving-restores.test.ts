// Attaches volumes while they are restored, in the simulated world. The test reports what a head would.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { volumeNamed } from '../../../src/data/state-delta.ts'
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

test.run()
