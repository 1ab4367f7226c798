// Tests a side of a mirror that yields after a split brain, with fixed requests in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import type { Command } from '../../../src/data/command.ts'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('a side of a mirror that yields')
const params = { name: 'm' }
const dayMs = 86_400_000
const promotion = { params, body: { force: true } }

/** Mirrors the volume `db`, and promotes the other side by force, so that both are primaries. */
async function splitBrain({ stage, cluster, world }: Site): Promise<void> {
  const other = stage.addCluster('b', true)
  const access = { name: 'a', role: 'mirror', ttl_ms: dayMs } as const
  const { token } = await stage.require(other, 'token.create', { body: access })
  const remote = { name: 'b', urls: ['https://b1:8440'], token }
  await stage.require(cluster, 'remote.add', { body: remote })
  await stage.createVolume(cluster, 'db')
  const mirror = { ...params, volumes: ['db'], remote: 'b', every_ms: dayMs }
  await stage.require(cluster, 'mirror.create', { body: mirror })
  await world.settle()
  await stage.require(other, 'mirror.promote', promotion)
  await stage.require(cluster, 'mirror.sync', { params })
  await world.settle()
}

test('a side that was not written keeps no snapshot when it yields', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await splitBrain(site)
    // The job must wait for a snapshot that is still pending.
    site.useVolume()
    cluster.heads.stallCuts(true)
    await stage.require(cluster, 'mirror.resync', { params })
    await world.pass(1_000)
    cluster.heads.stallCuts(false)
    await world.settle()
    assert.is((await stage.require(cluster, 'mirror.show', { params })).role, 'secondary')
    const { snapshots } = await stage.require(cluster, 'volume.show', { params: { name: 'db' } })
    assert.not(snapshots.some(name => name.startsWith('diverged-')))
  }))

test('the snapshot of a yielding side is refused after a forced promotion', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await splitBrain(site)
    const commit = cluster.commit.bind(cluster)
    let delayed: Command | undefined
    cluster.commit = (command, ...rest) => {
      if (!JSON.stringify(command).includes('"name":"diverged-')) return commit(command, ...rest)
      delayed = command
      throw new ShoalError('timeout', 'the outcome of the command is unknown')
    }
    await stage.require(cluster, 'mirror.resync', { params })
    await world.settle()
    await stage.require(cluster, 'mirror.promote', promotion)
    assert.ok('rejected' in commit(delayed!, 'a1'))
  }))

test.run()
