// Kinds of moments at which a network breaks.
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { exportAt, retried } from '../cluster/api.ts'
import { tool } from '../cluster/demo-cluster.ts'
import type { NetCluster } from '../cluster/net-cluster.ts'
import { type Moment, type PartitionBench, steady } from '../scenarios/partition-harness.ts'
import { pause, wake } from './pause.ts'

const limitMs = 180_000
const writesWhileAway = 200
/** A volume of no user, so large that it takes a while to copy. */
const ballast = { name: 'ballast', size: 96 * 2 ** 20 }

type Name = 'steady' | 'resync' | 'join' | 'takeover'

/** The cluster must hold nobody back who is lost again and again (`holdsBack`). */
export function momentsOf(bench: PartitionBench): Record<Name, Moment> {
  const { net } = bench
  /** Its first disk. */
  const drain = async (name: string, state: 'draining' | 'in') => {
    const { api } = net.peer(name)
    const disks = await retried(limitMs, () => api.call('disk.list'))
    const change = {
      type: 'disk_state',
      disk: disks.find(one => one.peer === name)!.id,
      state,
    } as const
    await retried(limitMs, () => api.call('placement.change', { body: { change } }))
  }
  return {
    steady,
    resync: {
      name: 'resync',
      begin: async (head, others) => {
        const away = others.at(-1)!
        await net.kill(away)
        await bench.untilAnswered(writesWhileAway)
        await writeBallast(net, head)
        await net.start(away)
        return holdJoiner(net, head)
      },
    },
    join: {
      name: 'join',
      begin: async (head, others) => {
        await writeBallast(net, head)
        await drain(others.at(-1)!, 'draining')
        return holdJoiner(net, head)
      },
      end: others => drain(others.at(-1)!, 'in'),
    },
    takeover: {
      name: 'take-over',
      begin: async (_, others) => {
        const { api } = net.peer(others[0]!)
        const body = { volume: 'v0', kind: 'nbd', takeover: true } as const
        // Not awaited: the cut falls into it. It may fail by that.
        void api.call('export.create', { body }).catch(() => undefined)
        return undefined
      },
    },
  }
}

async function writeBallast(net: NetCluster, at: string): Promise<void> {
  const { api } = net.peer(at)
  const volumes = await retried(limitMs, () => api.call('volume.list'))
  const body = { ...ballast, policy: 'default', block_size: 4096 } as const
  if (!volumes.some(one => one.name === ballast.name))
    await retried(limitMs, () => api.call('volume.create', { body }))
  const { id, uri } = await exportAt(api, ballast.name, { limitMs })
  await tool('qemu-io', '-f', 'raw', '-c', `write -P 7 0 ${ballast.size}`, uri)
  await retried(limitMs, () => api.call('export.delete', { params: { id }, query: {} }))
}

/** Stops a peer that is being filled until the network is cut: SO THE CUT FALLS INTO THAT. */
async function holdJoiner(net: NetCluster, at: string): Promise<() => void> {
  const { api } = net.peer(at)
  const disks = await retried(limitMs, () => api.call('disk.list'))
  const filled = async () => {
    const ask = { params: { name: ballast.name } }
    const { groups } = await retried(limitMs, () => api.call('volume.layout', ask))
    return disks.find(disk => groups.some(group => group.joining === disk.id))?.peer
  }
  const joiner = await poll(limitMs, 10, filled)
  assert.ok(joiner, 'nobody is being filled')
  const pids = [net.pids(joiner).data!]
  await pause(pids)
  return () => wake(pids)
}
