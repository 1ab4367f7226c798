// A new cluster has the target of a lost one. An empty volume must not pass for the one that was backed up.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Api } from '../../../src/api/client.ts'
import { parseFile } from '../../../src/clients/apply/file.ts'
import { neededSections, Planner, readInventory } from '../../../src/clients/apply/plan.ts'
import { ageKey } from '../../sim/actors/backups.ts'
import { job, type Site, simulate } from '../../sim/site.ts'

const test = suite('volumes of a lost cluster')
const all = { body: { target: 'vault', suffix: '' } }

async function loseCluster({ stage, cluster, world }: Site): Promise<void> {
  const lost = stage.addCluster('lost')
  const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
  const target = { name: 'vault', url: 's3://vault', key: ageKey, lock_ms: null, ...access }
  await stage.require(lost, 'backup_target.add', { body: target })
  for (const volume of ['db', 'log']) {
    await stage.createVolume(lost, volume)
    await stage.require(lost, 'backup.create', { body: { ...job, volume } })
  }
  await world.pass(60_000)
  const { volumes } = await stage.require(lost, 'backup.restore_all', all)
  assert.equal(
    volumes.map(one => one.state),
    ['exists', 'exists'],
    'the originals',
  )
  for (const peer of lost.peers) peer.setPowered(false)
  world.clusters.splice(world.clusters.indexOf(lost), 1)
  await stage.require(cluster, 'backup_target.add', { body: target })
  await world.pass(60_000)
}

test('the restore of a target fails for an unrelated volume, until that is rolled back', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    const restoreAll = async () => {
      const { task, volumes } = await stage.require(cluster, 'backup.restore_all', all)
      await world.pass(60_000)
      const { state } = await stage.require(cluster, 'task.show', { params: { id: task } })
      return { states: [state, ...volumes.map(one => one.state)], error: volumes[0]!.error }
    }
    await loseCluster(site)
    await stage.createVolume(cluster, 'db')
    const { states, error } = await restoreAll()
    assert.equal(states, ['failed', 'failed', 'running'])
    assert.match(error!, /shoal backup restore vault\/db@\S+ db --rollback$/)
    const body = { target: 'vault', volume: 'db', snapshot: null, name: 'db', rollback: true }
    await stage.require(cluster, 'backup.restore', { body })
    await world.pass(60_000)
    assert.equal((await restoreAll()).states, ['done', 'exists', 'exists'])
  }))

test('a cluster file needs a confirmation to create an empty volume in place of a backup', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    const api: Api = { call: stage.require.bind(stage, cluster) as Api['call'], onPeer: () => api }
    const risksOf = async (name: string) => {
      const wanted = parseFile(JSON.stringify({ volume: [{ name, size: '1MiB' }] }))
      const current = await readInventory(api, neededSections(wanted, []))
      const changes = await new Planner({ wanted, current }, [], { api, readFile: () => '' }).plan()
      return changes.flatMap(one => one.risk ?? [])
    }
    await loseCluster(site)
    assert.match((await risksOf('db')).join(), 'shoal backup restore vault/db db')
    assert.equal(await risksOf('other'), [])
    const body = { target: 'vault', volume: 'db', snapshot: null, name: 'db-back' }
    await stage.require(cluster, 'backup.restore', { body })
    await world.pass(60_000)
    assert.equal(await risksOf('db'), [], 'the data is back under another name')
  }))

test.run()
