// One scenario for each kind of task that needs no real disk or image, in the simulated world.
// test/helpers/scenarios/tasks.ts has the others.

import * as assert from 'uvu/assert'
import { isActive } from '../../src/data/state.ts'
import type { TaskOutcome } from '../../src/state/documents/tasks.ts'
import { sharesOf, withOutcome } from '../../src/state/exports/shares.ts'
import { workloadsOf, workloadWrite } from '../../src/state/exports/workloads.ts'
import { ageKey } from './actors/backups.ts'
import { setUp } from './group-site.ts'
import { job, type Site } from './site.ts'
import { blockBytes } from './world/storage.ts'

/** Prepares a cluster. It returns the request that starts the task, and the check of its outcome. */
export type SimulatedScenario = (site: Site) => Promise<{
  start: () => Promise<unknown>
  check: (outcome: TaskOutcome) => Promise<void> | void
}>

function contentOf({ cluster }: Site, name: string): string {
  const { state, storage } = cluster
  return String(storage.content(state, state.volumes.find(one => one.name === name)!))
}

async function backUp(site: Site): Promise<void> {
  await site.setUp(null)
  await site.stage.require(site.cluster, 'backup.create', { body: job })
  await site.world.settle()
}

function restoreOfGroup(rollback: boolean): SimulatedScenario {
  return async site => {
    const { stage, cluster } = site
    await setUp(site, 24)
    await stage.require(cluster, 'named_schedule.remove', { params: { name: 'shop' } })
    const names = ['data', 'log', 'wal']
    const contents = names.map(name => contentOf(site, name))
    stage.writeAll()
    const suffix = rollback ? '' : '-again'
    const body = { target: 'vault', volume: 'log', suffix, rollback }
    return {
      start: () => stage.call(cluster, 'backup.restore_group', { body }),
      check: ({ state }) => {
        assert.equal(
          [state, ...names.map(name => contentOf(site, name + suffix))],
          ['done', ...contents],
        )
      },
    }
  }
}

/** The scenarios. The kind of task is the first word of each key. */
export const simulatedScenarios: Record<string, SimulatedScenario> = {
  'backup of a volume': async site => {
    await site.setUp(null)
    return {
      start: () => site.stage.call(site.cluster, 'backup.create', { body: job }),
      check: async ({ state, result }) => {
        const names = (await site.list()).map(one => one.snapshot)
        assert.equal([state, names], ['done', [result!.snapshot]])
      },
    }
  },
  'restore of a volume': async site => {
    await backUp(site)
    return {
      start: () =>
        site.stage.call(site.cluster, 'backup.restore', { body: { ...job, name: 'new' } }),
      check: ({ state }) =>
        assert.equal([state, contentOf(site, 'new')], ['done', contentOf(site, 'db')]),
    }
  },
  'verify of a backup': async site => {
    await backUp(site)
    return {
      start: () => site.stage.call(site.cluster, 'backup.verify', { body: job }),
      check: ({ state, result, error }) => {
        if (state === 'done') assert.equal(result, { backups: 1, damaged: 0 })
        else assert.is(error?.message, 'its request was interrupted')
      },
    }
  },
  'test_restore of a backup': async site => {
    await backUp(site)
    return {
      start: () => site.stage.call(site.cluster, 'backup.test_restore', { body: job }),
      check: async ({ state }) => {
        const names = site.cluster.state.volumes.filter(isActive).map(one => one.name)
        assert.equal([state, names], ['done', ['db']])
        assert.ok((await site.list())[0]!.tested_at)
      },
    }
  },
  'start_service of a unit': async ({ stage, cluster }) => {
    await stage.createVolume(cluster, 'db')
    const body = { name: 'pg', kind: 'unit' as const, target: 'db.service', volumes: ['db'] }
    return {
      start: () => stage.call(cluster, 'service.create', { body }),
      check: ({ state, result }) => assert.equal([state, typeof result?.peer], ['done', 'string']),
    }
  },
  'reset_clones of a running service': async site => {
    const { stage, cluster } = site
    await stage.createVolume(cluster, 'db')
    await stage.require(cluster, 'volume.clone_current', {
      params: { name: 'db' },
      body: { names: ['dev'] },
    })
    const body = { name: 'pg', kind: 'unit' as const, target: 'db.service', volumes: ['dev'] }
    await stage.require(cluster, 'service.create', { body })
    cluster.storage.write(cluster.state.volumes.find(one => one.name === 'dev')!, 0, 999)
    return {
      start: () => stage.call(cluster, 'volume.reset', { body: { volumes: ['dev'] } }),
      check: ({ state }) => {
        const { is_enabled } = workloadsOf(cluster.state)[0]!.settings
        assert.equal(
          [state, is_enabled, contentOf(site, 'dev')],
          ['done', true, contentOf(site, 'db')],
        )
      },
    }
  },
  'restore of a group': restoreOfGroup(false),
  'restore of a group in place': restoreOfGroup(true),
  'restore_all of a target': async site => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await stage.createVolume(cluster, 'log', {})
    const volumes = ['db', 'log']
    for (const volume of volumes)
      await stage.require(cluster, 'backup.create', { body: { ...job, volume } })
    await world.settle()
    const body = { target: 'vault', suffix: '-again' }
    return {
      start: () => stage.call(cluster, 'backup.restore_all', { body }),
      check: ({ state }) =>
        assert.equal(
          [state, ...volumes.map(name => contentOf(site, `${name}-again`))],
          ['done', ...volumes.map(name => contentOf(site, name))],
        ),
    }
  },
  'rebuild_cluster from a target': async site => {
    const { stage, cluster, world } = site
    world.savesConfigurations = true
    const lost = stage.addCluster('lost')
    const access = { endpoint: 'http://s3', access_key_id: 'id', secret_access_key: 'secret' }
    const target = { name: 'vault', url: 's3://vault', key: ageKey, lock_ms: null, ...access }
    await stage.require(lost, 'backup_target.add', { body: target })
    await stage.createVolume(lost, 'db')
    await stage.require(lost, 'backup.create', { body: job })
    await world.pass(600_000)
    const content = String(lost.storage.content(lost.state, lost.state.volumes[0]!))
    for (const peer of lost.peers) peer.setPowered(false)
    world.clusters.splice(world.clusters.indexOf(lost), 1)
    await stage.require(cluster, 'backup_target.add', { body: target })
    const body = { target: 'vault', cluster: lost.state.cluster_id.slice(0, 8), take_over: true }
    return {
      start: () => stage.call(cluster, 'cluster_restore.start', { body }),
      check: ({ state }) => assert.equal([state, contentOf(site, 'db')], ['done', content]),
    }
  },
  'maintain_share by a trim': async ({ stage, cluster, world }) => {
    const place = { address: '10.0.0.99/24', networks: ['10.0.0.0/24'], size: 512 * blockBytes }
    await stage.require(cluster, 'share.create', {
      body: { name: 'docs', protocol: 'nfs', peers: ['a3'], ...place },
    })
    // The simulated owner has no file system, so it is paused, and the test records the result in its place.
    const finish = () => {
      const share = sharesOf(cluster.state)[0]!
      const outcome = {
        id: share.maintenance!.task!.id,
        result: 'trimmed',
        message: '',
        peer: 'a3',
        time_ms: 0,
      } as const
      const maintenance = withOutcome(share.maintenance!, outcome)
      cluster.commit(
        {
          type: 'write_documents',
          writes: [workloadWrite(cluster.state, share, { ...share, maintenance })],
        },
        'client',
      )
      cluster.peer(3)!.control!.setPaused(false)
    }
    return {
      start: async () => {
        cluster.peer(3)!.control!.setPaused(true)
        const { control } = cluster.peer(1)!
        control!.run(() => void control!.services.shares.trim('docs'))
        await world.outside.sleep(1_000)
        finish()
        await world.settle()
      },
      check: ({ state, result }) => assert.equal([state, result?.result], ['done', 'trimmed']),
    }
  },
  'add_peers to a share': async ({ stage, cluster }) => {
    const place = { address: '10.0.0.99/24', networks: ['10.0.0.0/24'], size: 512 * blockBytes }
    const share = { name: 'docs', protocol: 'nfs', peers: ['a1', 'a2'] } as const
    await stage.require(cluster, 'share.create', {
      body: { ...share, peers: [...share.peers], ...place },
    })
    const body = { add_peers: ['a3'], remove_peers: ['a2'] }
    return {
      start: () => stage.call(cluster, 'share.set', { params: { name: 'docs' }, body }),
      check: ({ state }) => {
        const peers = sharesOf(cluster.state)[0]!.settings.candidates.map(one => one.peer)
        assert.equal(peers, state === 'done' ? [1, 3] : [1, 2])
      },
    }
  },
}
