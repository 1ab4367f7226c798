// Gives a daemon block devices on a kernel without ublk. Loaded with `--import`, it answers the daemon's
// requests for devices itself, with a loop device on the file `$SHOAL_TEST_IMAGES/VOLUME`. The attachments
// in the cluster state are real, but the volumes stay empty: that of a share cannot be exported to a relay.
import { existsSync, readdirSync, statSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { systemClock } from '../../../src/common/clock.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { DataClient, type DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { DataMethods, ServedDevice } from '../../../src/data/protocol.ts'
import { run } from '../../../src/filesystems/file-systems.ts'
import { findVolume } from '../../../src/state/lookups.ts'

const original = DataClient.prototype.request
/** The path of each volume's loop device. */
const loops = new Map<string, string>()
const imageOf = (volume: string) => join(process.env.SHOAL_TEST_IMAGES!, volume)

// Like a real device, a loop device survives the daemon.
for (const name of readdirSync(process.env.SHOAL_TEST_IMAGES!)) {
  const path = (await run('losetup', ['-n', '-O', 'NAME', '-j', imageOf(name)])).trim()
  if (path !== '') loops.set(name, path)
}

async function attach(cluster: ClusterPort, params: DataMethods['volume.attach']['params']) {
  const { volume: name, read_only } = params
  const state = await cluster.state()
  const { id: volume, size_bytes } = findVolume(state, name)
  if (!loops.has(name)) {
    const how = { via: 'export', read_only, queues: 0, takeover: null } as const
    await cluster.change(() => ({ type: 'attach', volume, peer: state.peers[0]!.id, ...how }))
    if (!existsSync(imageOf(name))) writeFileSync(imageOf(name), '')
    truncateSync(imageOf(name), size_bytes)
    loops.set(name, (await run('losetup', ['--find', '--show', imageOf(name)])).trim())
  }
  const { generation } = findVolume(await cluster.state(), name).attachments[0]!
  return { device: loops.get(name), kind: 'ublk', generation }
}

async function detach(cluster: ClusterPort, name: string) {
  const { id: volume, attachments } = findVolume(await cluster.state(), name)
  if (loops.has(name)) await run('losetup', ['--detach', loops.get(name)!])
  loops.delete(name)
  for (const { peer, generation } of attachments)
    await cluster.change(() => ({ type: 'detach', volume, peer, generation }))
  return {}
}

async function list(cluster: ClusterPort): Promise<ServedDevice[]> {
  const served = await cluster.data.request('device.list', {})
  const view = async (one: ServedDevice): Promise<ServedDevice> => {
    const path = loops.get(one.volume)
    if (!path) return one
    const { size_bytes } = findVolume(await cluster.state(), one.volume)
    if (statSync(imageOf(one.volume)).size < size_bytes) {
      truncateSync(imageOf(one.volume), size_bytes)
      await run('losetup', ['--set-capacity', path])
    }
    return { ...one, kind: 'ublk', state: 'active', path, size_bytes }
  }
  return Promise.all(served.map(view))
}

const clusters = new WeakMap<DataClient, ClusterPort>()

DataClient.prototype.request = function (this: DataClient, method: never, params: never) {
  const data = { request: original.bind(this) } as DataPort
  const cluster =
    clusters.get(this) ?? new ClusterPort(data, { clock: systemClock, random: systemRandom })
  clusters.set(this, cluster)
  cluster.invalidate()
  if (method === 'volume.attach') return attach(cluster, params)
  if (method === 'volume.detach') return detach(cluster, (params as { volume: string }).volume)
  return method === 'device.list' ? list(cluster) : data.request(method, params)
} as DataPort['request']
