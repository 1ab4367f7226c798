// Gives a demo cluster disks of a real size. They are sparse files with the index and the checksums of
// one dense, aged volume of zeros, whose data their holes supply.
import { qemuIo } from '../helpers/clients/qemu-io.ts'
import { createPolicy, createVolume } from '../helpers/cluster/api.ts'
import type { Site } from '../helpers/cluster/site.ts'
import { until } from '../helpers/until.ts'
import { enlargeDisk } from './io/store-alone.ts'

/** The volume that fills the disks. */
export const fullVolume = 'full'

/** Starts `peers` peers, each with a replica of `fullVolume`. Its policy is "all". */
export async function startOnSparseDisks(site: Site, peers: number, gib: number): Promise<void> {
  await site.up('--peers', `${peers}`, '--disk-size', '64MiB', '--no-volume', '--timeout', '100s')
  if (peers > 2) await site.waitForCluster('the voters', 'p1', cluster => cluster.may_fail > 0)
  await createPolicy(site.api, 'all', { copies: peers, pg_count: 128 })
  await createVolume(site.api, fullVolume, gib * 2 ** 30, 'all')
  await site.withExport(fullVolume, uri => qemuIo(uri, 'write -P 0 0 4k'))
  const disks = await site.api.call('disk.list')
  await site.killAtOnce(...disks.map(disk => disk.peer))
  await Promise.all(disks.map(({ path }) => enlargeDisk(path, gib)))
  for (const { peer } of disks) await site.act('start', peer)
  for (const { peer, id } of disks) await site.measuredDisk(peer, id)
  await waitForRedundancy(site)
}

/** Waits until all replicas are in sync. */
export async function waitForRedundancy(site: Site): Promise<void> {
  await until('full redundancy', async () => {
    const { volumes, disks } = await site.api.call('status.show')
    return disks.in === site.peers.length && volumes.degraded + volumes.blocked === 0
  })
}
