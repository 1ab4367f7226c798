// Measures the bytes that reads and a resync send over the link of a `StretchCluster`. It uses only
// requests that release 1.0 has, so that a benchmark can compare with it.
import { tool } from '../cluster/demo-cluster.ts'
import { type StretchCluster, sites } from '../cluster/stretch-cluster.ts'

/** The bytes on the link, as multiples of the data. */
export interface SiteTraffic {
  read: number
  resync: number
}

/** Writes `mebibytes` in the east while the west is stopped, and reads them there after the resync. */
export async function measureSiteTraffic(
  cluster: StretchCluster,
  mebibytes: number,
): Promise<SiteTraffic> {
  const { net } = cluster
  const { api } = net.peer(sites.east[0]!)
  const size = mebibytes * 2 ** 20
  const volume = { name: 'traffic', size, policy: 'default', block_size: 4096 } as const
  await api.call('volume.create', { body: volume })
  const { uri } = await api.call('export.create', { body: { volume: 'traffic', kind: 'nbd' } })
  const fio = (...args: string[]) =>
    tool('fio', '--name=traffic', '--ioengine=nbd', `--uri=${uri}`, '--iodepth=8', ...args)
  const share = async (act: () => Promise<unknown>) => {
    const before = cluster.linkBytes()
    await act()
    return (cluster.linkBytes() - before) / size
  }
  const pattern = ['--bs=128k', '--verify=crc32c', '--verify_state_save=0']
  for (const peer of sites.west) await net.stop(peer)
  await fio('--rw=write', '--do_verify=0', ...pattern)
  const resync = await share(async () => {
    await Promise.all(sites.west.map(peer => net.start(peer)))
    await cluster.waitHealthy()
  })
  return { resync, read: await share(() => fio('--rw=read', ...pattern)) }
}
