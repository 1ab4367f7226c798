// Tests that nothing of a deleted project passes to a later one of its name or its prefix.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterPort } from '../../../src/data/cluster-port.ts'
import { Projects } from '../../../src/services/cluster/projects/projects.ts'
import { simulate } from '../../sim/site.ts'

const test = suite('successors of projects')
const params = { name: 'shop' }

test('the volumes and hosts of a deleted project pass on only if they are adopted', () =>
  simulate(async ({ stage, cluster, world }) => {
    await stage.require(cluster, 'project.create', { body: params })
    await stage.createVolume(cluster, 'shop-db')
    await stage.require(cluster, 'volume.delete', { params: { name: 'shop-db' } })
    const host = { name: 'shop-vm', initiators: ['iqn.2030-01.org.example:vm'] }
    await stage.require(cluster, 'host.create', { body: host })
    await stage.require(cluster, 'project.delete', { params })
    const refusal = async (body: { name: string; prefix?: string }) => {
      const answer = await stage.call(cluster, 'project.create', { body })
      return answer.outcome === 'refused' ? answer.error.why : answer.outcome
    }
    assert.match((await refusal(params))!, /would get volume shop-db~\d+, host shop-vm$/)
    assert.match((await refusal({ name: 'other', prefix: 'shop-v' }))!, /would get host shop-vm$/)
    const token = { name: 'any', role: 'viewer', prefix: 's' } as const
    assert.is((await stage.call(cluster, 'token.create', { body: token })).outcome, 'refused')
    await world.pass(2 * 86_400_000)
    assert.match((await refusal(params))!, /would get host shop-vm$/)
    await stage.require(cluster, 'project.create', { body: { ...params, adopt: true } })
  }))

test('a sign-in group of a deleted project does not get its successor', () =>
  simulate(async ({ cluster }) => {
    let groups = ['shop-staff']
    const projects = new Projects(
      cluster.peers[0]!.control!.services.cluster as ClusterPort,
      () => groups,
    )
    await projects.create('shop', null, {})
    await projects.delete('shop')
    const refusal = await projects.create('shop', null, {}).catch(thrown => thrown.why)
    assert.match(refusal, 'would get sign-in group shop-staff')
    groups = ['new-staff']
    await projects.create('shop', null, {})
  }))

test('an expired token cannot be renewed for a successor', () =>
  simulate(async ({ stage, cluster, world }) => {
    await stage.require(cluster, 'project.create', { body: params })
    const body = { name: 'shop', role: 'operator', project: 'shop', ttl_ms: 3_600_000 } as const
    await stage.require(cluster, 'token.create', { body })
    await world.pass(2 * 3_600_000)
    await stage.createVolume(cluster, 'clock')
    await stage.require(cluster, 'project.delete', { params })
    assert.equal(await stage.require(cluster, 'token.list', {}), [])
  }))

test.run()
