// Measures the CPU usage of an idle demo cluster, in percent of a core for both processes of each
// peer. Usage: `bin/with-node test/bench/idle.ts PEERS SECONDS [WARM-UP SECONDS]`
//
// On loopback the kernel charges the receiver's network processing to the sender. When run as root,
// the benchmark measures again with receive packet steering, which approximates one machine per
// peer.
import { accessSync, constants, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { DemoCluster } from '../helpers/cluster/demo-cluster.ts'
import { sleep } from '../helpers/sleep.ts'

const peers = process.argv[2] ?? '3'
const seconds = Number(process.argv[3] ?? 60)
/** By then replication, connections, the voter set and Node's heap have settled. */
const settleSeconds = Number(process.argv[4] ?? 240)
/** The hex mask of cores that process loopback packets; 0 means the sender's core. */
const receivers = '/sys/class/net/lo/queues/rx-0/rps_cpus'
const demo = new DemoCluster()

async function main(): Promise<void> {
  await demo.up('--peers', peers, '--disk-size', '128MiB')
  await demo.waitHealthy(300_000)
  await sleep(settleSeconds * 1000)
  await measure('default settings')
  if (!isWritable(receivers)) return
  const was = readFileSync(receivers, 'utf8')
  try {
    writeFileSync(receivers, ((1 << Math.min(cpus().length, 30)) - 1).toString(16))
    await measure('with receive packet steering')
  } finally {
    writeFileSync(receivers, was)
  }
}

async function measure(how: string): Promise<void> {
  const before = demo.peers.map(spentBy)
  await sleep(seconds * 1000)
  const percent = (ns: number) => ns / 1e7 / seconds
  const used = demo.peers.map((peer, i) => {
    const [control, data] = spentBy(peer)
    const [wasControl, wasData] = before[i]!
    return { control: percent(control - wasControl), data: percent(data - wasData) }
  })
  const sum = (one: { control: number; data: number }) => one.control + one.data
  const sums = used.map(sum).sort((a, b) => a - b)
  const median = (list: number[]) => list.sort((a, b) => a - b)[Math.floor(list.length / 2)]!
  const load = readFileSync('/proc/loadavg', 'utf8').split(' ')[0]
  console.log(
    `${peers} peers, ${seconds} s, ${how}, percent of a core per peer: median control ` +
      `${median(used.map(one => one.control)).toFixed(2)} and data ` +
      `${median(used.map(one => one.data)).toFixed(2)}, total ` +
      `${sums[0]!.toFixed(2)} to ${sums.at(-1)!.toFixed(2)}; load average ${load}`,
  )
}

function isWritable(path: string): boolean {
  try {
    accessSync(path, constants.W_OK)
    return true
  } catch {
    return false
  }
}

function spentBy({ pid, data_pid }: (typeof demo.peers)[number]): [number, number] {
  return [spentNs(pid), spentNs(data_pid)]
}

/** Sums schedstat over all threads. `/proc/PID/stat` is too coarse, as it samples every 10 ms. */
function spentNs(pid: number | null): number {
  const tasks = `/proc/${pid}/task`
  const spent = readdirSync(tasks).map(task =>
    Number(readFileSync(`${tasks}/${task}/schedstat`, 'utf8').split(' ')[0]),
  )
  return spent.reduce((a, b) => a + b, 0)
}

await main().finally(() => demo.down())
