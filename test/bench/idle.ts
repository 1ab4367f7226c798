// What peers use while nobody asks anything of them: CPU of both processes of each peer of a demo, in
// percent of a core. `bin/with-node test/bench/idle.ts PEERS SECONDS [SECONDS BEFORE]`
//
// On one machine a sender is charged with the receiver's network work, too: the kernel does it before
// the sender goes on. As root it is measured once more with that work handed to whichever core is free,
// as if each peer had a machine of its own.
import { accessSync, constants, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { DemoCluster } from '../helpers/cluster/demo-cluster.ts'
import { sleep } from '../helpers/sleep.ts'

const peers = process.argv[2] ?? '3'
const seconds = Number(process.argv[3] ?? 60)
/** Copies, connections, voters and the memory of Node have come to rest by then. */
const settleSeconds = Number(process.argv[4] ?? 240)
/** Cores that receive what loopback carries, as a mask in hex; 0: the sender's own. */
const receivers = '/sys/class/net/lo/queues/rx-0/rps_cpus'
const demo = new DemoCluster()

async function main(): Promise<void> {
  await demo.up('--peers', peers, '--disk-size', '128MiB')
  await demo.waitHealthy(300_000)
  await sleep(settleSeconds * 1000)
  await measure('as it runs here')
  if (!isWritable(receivers)) return
  const was = readFileSync(receivers, 'utf8')
  try {
    writeFileSync(receivers, ((1 << Math.min(cpus().length, 30)) - 1).toString(16))
    await measure('receivers counted apart')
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
    `${peers} peers, ${seconds} s, ${how}, percent of a core for each: control ` +
      `${median(used.map(one => one.control)).toFixed(2)} and data ` +
      `${median(used.map(one => one.data)).toFixed(2)} in the middle, both together ` +
      `${sums[0]!.toFixed(2)} to ${sums.at(-1)!.toFixed(2)}; load of the machine ${load}`,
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

/** Of all threads: `/proc/PID/stat` counts in steps of 10 ms, and whoever runs when the clock ticks. */
function spentNs(pid: number | null): number {
  const tasks = `/proc/${pid}/task`
  const spent = readdirSync(tasks).map(task =>
    Number(readFileSync(`${tasks}/${task}/schedstat`, 'utf8').split(' ')[0]),
  )
  return spent.reduce((a, b) => a + b, 0)
}

await main().finally(() => demo.down())
