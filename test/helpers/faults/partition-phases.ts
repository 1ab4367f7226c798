// The phases of cluster activity during which the partition tests cut the network: steady state, a
// resync, a join and a takeover.
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { exportAt, retry } from '../cluster/api.ts'
import { tool } from '../cluster/demo-cluster.ts'
import type { NetCluster } from '../cluster/net-cluster.ts'
import { type PartitionHarness, type Phase, steady } from '../scenarios/partition-harness.ts'
import { pause, resume } from './pause.ts'

const limitMs = 180_000
const writesWhileAway = 200
/** A volume without a client, large enough that copying it takes a while. */
const ballast = { name: 'ballast', size: 96 * 2 ** 20 }

type Name = 'steady' | 'resync' | 'join' | 'takeover'

/** Returns all phases. The cluster must have been created with `resyncBackoff: false`. */
export function phasesOf(harness: PartitionHarness): Record<Name, Phase> {
  const { net } = harness
  /** Drains or undrains the peer's first disk. */
  const drain = async (name: string, state: 'draining' | 'in') => {
    const { api } = net.peer(name)
    const disks = await retry(limitMs, () => api.call('disk.list'))
    const change = {
      type: 'disk_state',
      disk: disks.find(one => one.peer === name)!.id,
      state,
    } as const
    await retry(limitMs, () => api.call('placement.change', { body: { change } }))
  }
  return {
    steady,
    resync: {
      name: 'resync',
      begin: async (head, others) => {
        const away = others.at(-1)!
        await net.kill(away)
        await harness.waitForReplies(writesWhileAway)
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
      name: 'takeover',
      begin: async (_, others) => {
        const { api } = net.peer(others[0]!)
        const body = { volume: 'v0', kind: 'nbd', takeover: true } as const
        // The call is not awaited, so that the partition interrupts it. It may therefore fail.
        void api.call('export.create', { body }).catch(() => undefined)
        return undefined
      },
    },
  }
}

async function writeBallast(net: NetCluster, at: string): Promise<void> {
  const { api } = net.peer(at)
  const volumes = await retry(limitMs, () => api.call('volume.list'))
  const body = { ...ballast, policy: 'default', block_size: 4096 } as const
  if (!volumes.some(one => one.name === ballast.name))
    await retry(limitMs, () => api.call('volume.create', { body }))
  const { id, uri } = await exportAt(api, ballast.name, { limitMs })
  await tool('qemu-io', '-f', 'raw', '-c', `write -P 7 0 ${ballast.size}`, uri)
  await retry(limitMs, () => api.call('export.delete', { params: { id }, query: {} }))
}

/**
 * Pauses a peer with a joining member, so that the join is still running when the network is cut.
 * Returns a function that resumes the peer.
 */
async function holdJoiner(net: NetCluster, at: string): Promise<() => void> {
  const { api } = net.peer(at)
  const disks = await retry(limitMs, () => api.call('disk.list'))
  const findJoiner = async () => {
    const request = { params: { name: ballast.name } }
    const { groups } = await retry(limitMs, () => api.call('volume.layout', request))
    return disks.find(disk => groups.some(group => group.joining === disk.id))?.peer
  }
  const joiner = await poll(limitMs, 10, findJoiner)
  assert.ok(joiner, 'no member is joining')
  const pids = [net.pids(joiner).data!]
  await pause(pids)
  return () => resume(pids)
}
