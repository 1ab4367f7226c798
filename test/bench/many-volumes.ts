// The parts of `npm run bench:scale` that concern volumes: the stall and the processor time of a failover,
// and the cost of common requests among many volumes. Each runs three peers of the given program.
import type { ApiClient } from '../../src/api/client.ts'
import { createVolume, exportAt } from '../helpers/cluster/api.ts'
import { NetCluster } from '../helpers/cluster/net-cluster.ts'
import { ManyVolumes } from '../helpers/scenarios/many-volumes.ts'
import { sleep } from '../helpers/sleep.ts'
import { median } from './against/median.ts'
import { clusterCpuSeconds } from './io/costs.ts'
import { fio, writeBlock } from './stalls/client.ts'

type Figures = Record<string, number>

const limitMs = 600_000
const stallTrials = 5

function optionsFor(program: string) {
  return { peers: 3, diskBytes: 2 ** 32, programs: { p1: program, p2: program, p3: program } }
}

/** Returns the processor time of all running peers during `act`, and the elapsed time, in ms. */
async function cost(net: NetCluster, act: () => Promise<unknown>) {
  const pids = net.names
    .map(name => net.pids(name))
    .map(({ control, data }) => ({ pid: control, data_pid: data }))
  const [before, begunMs] = [clusterCpuSeconds(pids), performance.now()]
  await act()
  return { cpu: (clusterCpuSeconds(pids) - before) * 1_000, elapsed: performance.now() - begunMs }
}

/** Kills the peer that serves `count` volumes, and reads and writes each of them on another. */
export async function measureFailover(program: string, count: number): Promise<Figures> {
  const many = new ManyVolumes({ count, ...optionsFor(program) })
  const { net } = many
  try {
    await net.up()
    await many.create(net.peer('p1').api)
    await many.use('p1')
    await net.kill('p1')
    const single = await cost(net, () => many.use('p2'))
    await net.start('p1')
    await net.waitHealthy(limitMs)
    await net.kill('p2')
    const bulk = await cost(net, () => many.move('p2', 'p3'))
    await net.start('p2')
    await net.waitHealthy(limitMs)
    await net.kill('p3')
    const changes = await changesDuring(net.peer('p2').api, many.use('p1'))
    await many.verifyData()
    return {
      [`failover of ${count}, one request each: ms of CPU`]: single.cpu,
      [`failover of ${count}, one request each: ms`]: single.elapsed,
      [`failover of ${count}, one request: ms of CPU`]: bulk.cpu,
      [`failover of ${count}, one request: ms`]: bulk.elapsed,
      [`failover of ${count}, other changes: done`]: changes.done,
      [`failover of ${count}, other changes: failed`]: changes.failed,
      [`failover of ${count}, other changes: longest ms`]: changes.longestMs,
    }
  } finally {
    await net.down()
  }
}

/** Makes an operator's changes, one after another, until `failover` has ended. */
async function changesDuring(api: ApiClient, failover: Promise<void>) {
  const result = { done: 0, failed: 0, longestMs: 0 }
  let isOver = false
  const ended = failover.finally(() => (isOver = true))
  for (let at = 0; !isOver; at++) {
    const [name, labels] = [`other${at}`, { round: `${at}` }]
    const changes = [
      () => api.call('volume.label', { params: { name: 'many0' }, body: { labels } }),
      () => createVolume(api, name, 2 ** 20),
      () => api.call('volume.resize', { params: { name }, body: { size: 2 ** 21 } }),
      () => api.call('volume.delete', { params: { name } }),
    ]
    for (const change of changes) {
      const begunMs = performance.now()
      await change().then(
        () => result.done++,
        () => result.failed++,
      )
      result.longestMs = Math.max(result.longestMs, performance.now() - begunMs)
    }
  }
  await ended
  return result
}

/** Returns the median times from the kill of a head's peer until a write on another has completed. */
export async function measureStalls(program: string): Promise<Figures> {
  const net = new NetCluster({ ...optionsFor(program), resyncBackoff: false })
  const [follower, leader] = [[] as number[], [] as number[]]
  try {
    await net.up()
    await createVolume(net.peer('p1').api, 'moved', 2 ** 24)
    while (leader.length < stallTrials) {
      follower.push(await stallOnce(net, false))
      leader.push(await stallOnce(net, true))
    }
  } finally {
    await net.down()
  }
  console.error({ follower, leader })
  return {
    "stall, the head's peer is killed: ms": median(follower),
    'stall, it was also the leader: ms': median(leader),
  }
}

async function stallOnce(net: NetCluster, isLeader: boolean): Promise<number> {
  await net.waitHealthy(limitMs)
  const leader = await net.leader()
  const from = net.names.find(name => (name === leader) === isLeader)!
  const to = net.names.find(name => name !== from)!
  await writeBlock((await exportAt(net.peer(from).api, 'moved', { takeover: true, limitMs })).uri)
  // The period of the lease must not determine the result.
  await sleep(2_500 + Math.random() * 800)
  const begunMs = performance.now()
  const killed = net.kill(from)
  await writeBlock((await exportAt(net.peer(to).api, 'moved', { limitMs })).uri)
  const stallMs = performance.now() - begunMs
  await killed
  await net.start(from)
  return stallMs
}

/** Returns the processor time per request, in a series of requests, among `count` clones. */
export async function measureRequests(program: string, count: number): Promise<Figures> {
  const net = new NetCluster(optionsFor(program))
  const figures: Figures = {}
  const row = async (name: string, times: number, act: (at: number) => Promise<unknown>) => {
    await sleep(3_000)
    const { cpu } = await cost(net, async () => {
      for (let at = 0; at < times; at++) await act(at)
    })
    figures[`among ${count}, ${name}: ms of CPU`] = cpu / times
  }
  try {
    await net.up()
    const { api } = net.peer('p1')
    const snapshot = (name: string) =>
      api.call('snapshot.create', {
        body: { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false },
      })
    await createVolume(api, 'image', 2 ** 22)
    await snapshot('image@base')
    for (let made = 0; made < count; made += 1_000) {
      const names = Array.from(
        { length: Math.min(1_000, count - made) },
        (_, at) => `clone${made + at}`,
      )
      await api.call('volume.clone', {
        params: { name: 'image@base' },
        body: { names, policy: null },
      })
    }
    const uris: string[] = []
    await row('create', 100, at => createVolume(api, `new${at}`, 2 ** 22))
    await row('export and write', 50, async at => {
      uris.push((await exportAt(api, `new${at}`, { limitMs })).uri)
      await writeBlock(uris[at]!)
    })
    await row('snapshot and write', 20, at =>
      snapshot(`new${at}@s`).then(() => writeBlock(uris[at]!)),
    )
    await row('status', 20, () => api.call('status.show'))
    await row('list', 4, async () => {
      const all = await api.call('volume.list', { query: {} })
      figures[`among ${count}, volumes listed with their usage`] = all.filter(
        one => one.used !== null,
      ).length
    })
    return figures
  } finally {
    await net.down()
  }
}

/**
 * Returns the processor time of creating and of resetting 100 clones, for two sizes of their source. The
 * time includes the work that follows in the background.
 */
export async function measureBranches(program: string): Promise<Figures> {
  const net = new NetCluster(optionsFor(program))
  const figures: Figures = {}
  const row = async (name: string, act: () => Promise<unknown>) => {
    await sleep(5_000)
    figures[`${name}: ms of CPU`] = (await cost(net, () => act().then(() => sleep(5_000)))).cpu
  }
  try {
    await net.up()
    const { api } = net.peer('p1')
    await row('nothing', async () => undefined)
    for (const mib of [1, 100]) {
      const source = `db${mib}`
      await createVolume(api, source, mib * 2 ** 20)
      await fio((await exportAt(api, source, { limitMs })).uri, ['--rw=write', '--bs=1M'])
      const snapshots = [`${source}@night`]
      await api.call('snapshot.create', {
        body: { snapshots, keep_ms: null, lock_ms: null, freeze: false },
      })
      const volumes = Array.from({ length: 100 }, (_, at) => `${source}-${at}`)
      const clones = { params: { name: snapshots[0]! }, body: { names: volumes, policy: null } }
      const reset = () =>
        api.call('volume.reset', { body: { volumes, delete_snapshots: false, dry_run: false } })
      await row(`creating 100 clones of ${mib} MiB`, () => api.call('volume.clone', clones))
      await row(`resetting 100 unused clones of ${mib} MiB`, reset)
      for (const name of mib === 100 ? volumes : []) {
        const { id, uri } = await exportAt(api, name, { limitMs })
        await writeBlock(uri)
        await api.call('export.delete', { params: { id }, query: { force: true } })
      }
      if (mib === 100) await row(`resetting 100 written clones of ${mib} MiB`, reset)
      await api.call('volume.delete_several', { body: { volumes, purge: true } })
    }
    return figures
  } finally {
    await net.down()
  }
}
