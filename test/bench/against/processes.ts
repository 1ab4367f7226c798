// Measures the processes of a peer for the comparison: their memory while they are idle, and the time
// that a client waits after the data process was killed.
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { readPidFile } from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { apiOf, createVolume, exportAt, retry } from '../../helpers/cluster/api.ts'
import type { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readBlock, writeBlock } from '../stalls/client.ts'
import { median } from './median.ts'

const volumeName = 'restarted'
/** A data process that has run for less than 2 s is restarted with a delay. */
const steadyMs = 3_000

/** Returns the median memory of the peers in MiB, after they have been idle for `seconds`. */
export async function measureMemory(demo: DemoCluster, seconds: number) {
  await demo.waitHealthy()
  await sleep(seconds * 1000)
  const peers = demo.peers.map(one => ({
    control: sizeOf(one.pid!),
    data: sizeOf(one.data_pid!, true),
  }))
  const of = (figure: (peer: (typeof peers)[number]) => number) => median(peers.map(figure))
  return {
    resident: of(({ control, data }) => control.resident + data.resident),
    private: of(({ control, data }) => control.private + data.private),
    control_resident: of(({ control }) => control.resident),
    control_private: of(({ control }) => control.private),
    data_resident: of(({ data }) => data.resident),
    data_private: of(({ data }) => data.private),
  }
}

/**
 * Private memory is the anonymous part, which the kernel can neither share nor read again from a file.
 * A data process counts with its broker, its first child. The cleanup process has no memory of its own.
 */
function sizeOf(pid: number, hasBroker = false): { resident: number; private: number } {
  const text = readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8')
  const mib = (name: string) =>
    Number(new RegExp(`^${name}: +(\\d+) kB`, 'm').exec(text)![1]) / 1024
  const child = hasBroker && readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim()
  const broker = child ? sizeOf(Number.parseInt(child, 10)) : { resident: 0, private: 0 }
  return { resident: mib('Rss') + broker.resident, private: mib('Anonymous') + broker.private }
}

/**
 * Kills the data process that serves a volume, `kills` times on a follower and as often on the leader.
 * Returns the median times in ms until a read has completed, and their mean over the three peers.
 */
export async function measureRestart(demo: DemoCluster, kills: number) {
  const api = apiOf(demo.peer('p1').server)
  await createVolume(api, volumeName, 2 ** 24)
  const times = { follower: [] as number[], leader: [] as number[] }
  while (times.leader.length < kills) {
    times.follower.push(await restartOnce(demo, false))
    times.leader.push(await restartOnce(demo, true))
  }
  const input = { params: { name: volumeName } }
  const recycled = await retry(hangGuardMs, () => api.call('volume.delete', input))
  if (recycled) await api.call('volume.purge', { params: { name: recycled.name } })
  // This refreshes the PIDs, from which later workloads read the CPU time.
  await demo.act('start', 'p1')
  await demo.waitHealthy()
  const [follower_ms, leader_ms] = [median(times.follower), median(times.leader)]
  return { follower_ms, leader_ms, ms: (2 * follower_ms + leader_ms) / 3 }
}

async function restartOnce(demo: DemoCluster, isLeader: boolean): Promise<number> {
  await demo.waitHealthy()
  const { leader } = await demo.waitForCluster('three voters', 'p1', one => one.may_fail > 0)
  const peer = demo.peers.find(one => (one.name === leader) === isLeader)!
  const api = apiOf(peer.server)
  const { id, uri } = await exportAt(api, volumeName, { limitMs: hangGuardMs })
  await writeBlock(uri)
  // The periods of the lease and of the ticks must not determine the result.
  await sleep(steadyMs + Math.random() * 800)
  const pid = readPidFile(peerPaths(peer.dir).dataPid)!.pid
  const startMs = performance.now()
  process.kill(pid, 'SIGKILL')
  await readBlock(uri)
  const ms = performance.now() - startMs
  await retry(hangGuardMs, () =>
    api.call('export.delete', { params: { id }, query: { force: true } }),
  )
  return ms
}
