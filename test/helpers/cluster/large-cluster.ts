// Grows a demo cluster to many peers, and reads their counters. Long tests and a benchmark use it.
import { poll } from '../../../src/common/clock.ts'
import { apiOf } from './api.ts'
import type { DemoCluster, PeerInfo, StatusResult } from './demo-cluster.ts'
import { isHealthy } from './health.ts'

const settleMs = 20 * 60_000
/** Each status plans the pending moves, which would otherwise count as a cost of forming. */
const statusGapMs = 2_000

/**
 * Adds peers with one disk each until there are `peers`, and waits until the cluster has settled. Each
 * step begins during the rebalance of the previous one, which leaves a new peer little of the cores.
 */
export async function growTo(demo: DemoCluster, peers: number, peersPerStep = 5): Promise<void> {
  while (demo.peers.length < peers) {
    const size = Math.min(peers, demo.peers.length + peersPerStep)
    await demo.upWithin(settleMs, [
      '--peers',
      `${size}`,
      '--disk-size',
      '256MiB',
      '--timeout',
      '10m',
    ])
  }
  await waitUntilSettled(demo)
}

/** Waits until the cluster is healthy and runs no task. */
export async function waitUntilSettled(demo: DemoCluster): Promise<void> {
  const isSettled = (status: StatusResult) => {
    // Disks this small have 64 KiB for their backup of the state, which 30 peers exceed.
    const reasons = status.reasons.filter(({ code }) => code !== 'state_backup_stale')
    return isHealthy({ ...status, reasons }) && status.tasks.length === 0
  }
  const api = apiOf(demo.peer('p1').server)
  const check = async () => isSettled(await api.call('status.show')) || undefined
  await poll(settleMs, statusGapMs, () => check().catch(() => undefined))
  // This reports the last status if the cluster has not settled.
  await demo.waitFor(`${demo.peers.length} peers settle`, isSettled)
}

/** Returns the sum of the counter `shoal_log_NAME_total` over some peers. */
export async function countLog(peers: readonly PeerInfo[], name: string): Promise<number> {
  const texts = await Promise.all(peers.map(peer => apiOf(peer.server).text('/metrics')))
  const pattern = new RegExp(`^shoal_log_${name}_total\\S* (\\d+)`, 'm')
  return texts.reduce((sum, text) => sum + Number(pattern.exec(text)![1]), 0)
}
