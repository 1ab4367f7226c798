// What it costs to bring a peer up to date that was away while part of a volume changed: the time by
// what changed, and what clients wait for meanwhile. `bin/with-node test/bench/resync.ts`
import { poll } from '../../src/common/clock.ts'
import { envName } from '../../src/common/config.ts'
import { apiOf } from '../helpers/api.ts'
import { DemoCluster, type StatusResult, tool } from '../helpers/demo-cluster.ts'
import { Load, type WriteLatency } from '../helpers/load.ts'

const volumeMiB = 1024
/** The first one shows what coming back takes by itself. */
const percents = [0, 1, 5, 25, 50, 100]
const quietSeconds = 8
const underLoadPercent = 25
const rounds = 3
const demo = new DemoCluster()

interface Resync {
  seconds: number
  /** That the store which came back wrote to its disk. */
  writtenMiB: number
}

async function main(): Promise<void> {
  // Or the peer that is killed again and again would wait ever longer.
  process.env[envName('reconcile.hold_back_max')] = '0s'
  await demo.up('--disk-size', '3GiB', '--fill-disks')
  await fio('--rw=write', '--bs=1M', `--size=${volumeMiB}M`)
  console.log(`${volumeMiB} MiB written, three peers; one is away while blocks of 4 KiB change`)
  for (const percent of percents) {
    await away(percent)
    const { seconds, writtenMiB } = await back()
    console.log(`${percent} % changed: up to date after ${seconds} s, ${writtenMiB} MiB written`)
  }
  console.log(`writes of 4 KiB, 4 in flight, before and while ${underLoadPercent} % are copied`)
  for (let round = 0; round < rounds; round++) {
    const quiet = await writes(quietSeconds).latency()
    await away(underLoadPercent)
    await demo.act('start', 'p3')
    const load = writes(600)
    const seconds = await untilHealthy()
    await load.stop()
    console.log(`${text(quiet)}; for ${seconds} s: ${text(load.latencySoFar())}`)
  }
}

function text({ p50Ms, p99Ms, maxMs }: WriteLatency): string {
  return `p50 ${p50Ms.toFixed(2)}, p99 ${p99Ms.toFixed(2)}, most ${maxMs.toFixed(0)} ms`
}

/** Seconds. */
async function untilHealthy(): Promise<number> {
  const [api, begun] = [apiOf(demo.peer('p1').server), performance.now()]
  await poll(300_000, 100, async () => (await api.call('status.show')).health === 'ok' || undefined)
  return Math.round((performance.now() - begun) / 100) / 10
}

/** p3 is killed, and so much of the volume changes. */
async function away(percent: number): Promise<void> {
  await demo.waitHealthy(300_000)
  await demo.act('kill', 'p3')
  await demo.waitFor('p3 lost', isAway, 60_000)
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

async function back(): Promise<Resync> {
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

function writes(seconds: number): Load {
  return Load.writes(demo.uri, seconds, [`--size=${volumeMiB}M`, '--thread'])
}

function fio(...settings: string[]): Promise<string> {
  return tool('fio', '--name=bench', '--ioengine=nbd', `--uri=${demo.uri}`, ...settings)
}

function isAway(status: StatusResult): boolean {
  return status.peers.some(peer => peer.name === 'p3' && peer.state === 'down')
}

await main().finally(() => demo.down())
