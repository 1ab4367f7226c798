// Tests commands of a mirror's job that arrive late, with fixed requests in the control simulator's world.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import type { Command } from '../../../src/data/command.ts'
import { simulate } from '../../sim/site.ts'

const test = suite('late commands of mirrors')
const params = { name: 'm' }
const dayMs = 86_400_000

test('the snapshot of a yielding side is refused after a forced promotion', () =>
  simulate(async ({ stage, cluster, world }) => {
    const other = stage.addCluster('b', true)
    const access = { name: 'a', role: 'mirror', ttl_ms: dayMs } as const
    const { token } = await stage.require(other, 'token.create', { body: access })
    const remote = { name: 'b', urls: ['https://b1:8440'], token }
    await stage.require(cluster, 'remote.add', { body: remote })
    await stage.createVolume(cluster, 'db')
    const mirror = { ...params, volumes: ['db'], remote: 'b', every_ms: dayMs }
    await stage.require(cluster, 'mirror.create', { body: mirror })
    await world.settle()
    const promotion = { params, body: { force: true } }
    await stage.require(other, 'mirror.promote', promotion)
    await stage.require(cluster, 'mirror.sync', { params })
    await world.settle()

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
