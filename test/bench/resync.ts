// Measures the resync of a peer that was down while part of a volume changed: its duration by the
// amount changed, and the latency of clients meanwhile.
// Usage: `bin/with-node test/bench/resync.ts [time] [writes] [reads] [apart]`
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { poll } from '../../src/common/clock.ts'
import { envName } from '../../src/common/config.ts'
import { type Latency, Load } from '../helpers/clients/fio-load.ts'
import { apiOf } from '../helpers/cluster/api.ts'
import { DemoCluster, type StatusResult, tool } from '../helpers/cluster/demo-cluster.ts'
import { StealWatch } from './steal-watch.ts'

const volumeMiB = 1024
/** Percentages of the volume to change. The first measures the fixed cost of rejoining. */
const percents = [0, 1, 5, 25, 50, 100]
const quietSeconds = 8
const underLoadPercent = 25
const rounds = 5
/** `ownCore` should be the core that handles the disk's interrupts (see /proc/interrupts). */
const [ownCore, otherCore] = ['1', '0']
const demo = new DemoCluster()
const memory = mkdtempSync('/dev/shm/shoal-bench-')
let isIsolated = false

interface Resync {
  seconds: number
  /** Amount that the returning store wrote to its disk. */
  writtenMiB: number
}

async function main(): Promise<void> {
  // Disable the rejoin backoff, which would grow each time the peer is killed.
  process.env[envName('reconcile.resync_backoff_max')] = '0s'
  await demo.up('--disk-size', '3GiB', '--fill-disks')
  await fio('--rw=write', '--bs=1M', `--size=${volumeMiB}M`)
  console.log(`${volumeMiB} MiB written, three peers; one is down while blocks of 4 KiB change`)
  if (isWanted('time')) await timeByChange()
  if (isWanted('writes')) await measureLatency('writes')
  if (isWanted('reads')) await measureLatency('reads')
  if (isWanted('apart')) {
    await isolateClient()
    await measureLatency('reads')
  }
}

function isWanted(part: string): boolean {
  return process.argv.length === 2 || process.argv.includes(part)
}

async function timeByChange(): Promise<void> {
  for (const percent of percents) {
    await killAndOverwrite(percent)
    const { seconds, writtenMiB } = await restartAndResync()
    console.log(`${percent} % changed: in sync after ${seconds} s, ${writtenMiB} MiB written`)
  }
}

async function measureLatency(kind: 'reads' | 'writes'): Promise<void> {
  console.log(`${kind} of 4 KiB, 4 in flight, before and while ${underLoadPercent} % are copied`)
  const [watch, log] = [
    new StealWatch(isIsolated ? `cpu${ownCore}` : 'cpu'),
    join(memory, 'requests'),
  ]
  const settings = [`--size=${volumeMiB}M`, '--thread', ...StealWatch.settings(log)]
  if (isIsolated) settings.push(`--cpus_allowed=${ownCore}`)
  let [undisturbedBefore, undisturbedDuring]: [number[], number[]] = [[], []]
  for (let round = 0; round < rounds; round++) {
    await demo.waitForFold()
    const quiet = await Load[kind](demo.uri, quietSeconds, settings).latency()
    undisturbedBefore = undisturbedBefore.concat(watch.undisturbed(log))
    await killAndOverwrite(underLoadPercent)
    await demo.waitForFold('p1', 'p2')
    await demo.act('start', 'p3')
    if (isIsolated) await pin()
    const load = Load[kind](demo.uri, 600, settings)
    const seconds = await untilHealthy(500)
    await load.stop()
    undisturbedDuring = undisturbedDuring.concat(watch.undisturbed(log))
    const during = load.latencySoFar()
    const times = (during.p99Ms / quiet.p99Ms).toFixed(1)
    console.log(`${text(quiet)}; for ${seconds} s: ${text(during)}: ${times} times`)
  }
  watch.stop()
  console.log(
    `without steal time, before: ${p99Text(undisturbedBefore)}; during: ${p99Text(undisturbedDuring)}`,
  )
}

function p99Text(latenciesMs: number[]): string {
  const p99 = latenciesMs.sort((a, b) => a - b)[Math.floor(latenciesMs.length * 0.99)]
  return `p99 ${p99?.toFixed(2) ?? 'unknown'} ms of ${latenciesMs.length} requests`
}

/** Gives the client and its data process their own core and disk, as on a separate host. */
async function isolateClient(): Promise<void> {
  console.log('from here on, the client and p1 have exclusive use of a core and the disk')
  const disks = await apiOf(demo.peer('p1').server).call('disk.list')
  for (const { peer, path } of disks.filter(disk => disk.peer !== 'p1')) {
    await demo.act('stop', peer)
    await tool('mv', path, join(memory, peer))
    symlinkSync(join(memory, peer), path)
    await demo.act('start', peer)
    await demo.waitHealthy()
  }
  isIsolated = true
  await pin()
}

async function pin(): Promise<void> {
  const pids = demo.peers.flatMap(peer => [peer.pid, peer.data_pid])
  for (const pid of [...pids, process.pid])
    await tool(
      'taskset',
      '-apc',
      pid === demo.peer('p1').data_pid ? ownCore : otherCore,
      String(pid),
    )
}

function text({ p50Ms, p99Ms, maxMs }: Latency): string {
  return `p50 ${p50Ms.toFixed(2)}, p99 ${p99Ms.toFixed(2)}, max ${maxMs.toFixed(0)} ms`
}

/** Waits until the cluster is healthy, and returns the seconds that took. */
async function untilHealthy(everyMs = 100): Promise<number> {
  const [api, begun] = [apiOf(demo.peer('p1').server), performance.now()]
  await poll(
    300_000,
    everyMs,
    async () => (await api.call('status.show')).health === 'ok' || undefined,
  )
  return Math.round((performance.now() - begun) / 100) / 10
}

/** Kills p3 and then overwrites `percent` of the volume. */
async function killAndOverwrite(percent: number): Promise<void> {
  await demo.waitHealthy(300_000)
  await demo.act('kill', 'p3')
  await demo.waitFor('p3 lost', isDown, 60_000)
  if (percent === 0) return
  const changed = Math.round((volumeMiB * percent) / 100)
  await fio(
    '--rw=randwrite',
    '--bs=4k',
    '--iodepth=32',
    `--size=${volumeMiB}M`,
    `--io_size=${changed}M`,
  )
}

async function restartAndResync(): Promise<Resync> {
  await demo.act('start', 'p3')
  const seconds = await untilHealthy()
  const disks = await demo.json<{ id: number; peer: string }[]>('p3', 'disk', 'list')
  const own = disks.find(disk => disk.peer === 'p3')!
  const shown = await demo.json<{ stats: Record<string, number> }>(
    'p3',
    'disk',
    'show',
    String(own.id),
  )
  const { committed_bytes = 0, direct_bytes = 0 } = shown.stats
  return { seconds, writtenMiB: Math.round((committed_bytes + direct_bytes) / 2 ** 20) }
}

function fio(...settings: string[]): Promise<string> {
  return tool('fio', '--name=bench', '--ioengine=nbd', `--uri=${demo.uri}`, ...settings)
}

function isDown(status: StatusResult): boolean {
  return status.peers.some(peer => peer.name === 'p3' && peer.state === 'down')
}

await main().finally(async () => {
  await demo.down()
  rmSync(memory, { recursive: true })
})
