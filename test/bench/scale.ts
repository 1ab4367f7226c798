// Measures what grows with the size of a cluster, for this build and optionally for another one.
// It needs root, for a network namespace.
import { execFileSync, type StdioOptions } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { packageRoot } from '../../src/common/version.ts'
import { DemoCluster } from '../helpers/cluster/demo-cluster.ts'
import { countLog, growTo, waitUntilSettled } from '../helpers/cluster/large-cluster.ts'
import { WideClient } from '../helpers/cluster/wide-client.ts'
import { sleep } from '../helpers/sleep.ts'
import { buildRevision, resolveCommit } from './against/revision.ts'
import { clusterCpuSeconds } from './io/costs.ts'
import { measureBranches, measureFailover, measureRequests, measureStalls } from './many-volumes.ts'

const usage = `usage: npm run bench:scale -- [OPTION...]
  --against REV   also measure that revision, and print the ratios
  --build-dir DIR build REV in DIR and keep it, or reuse the build there
  --part NAME     measure only one of: form, client, failover, stalls, requests, branches
  --exports N,... the numbers of volumes that fail over (default: 200,1000)
  --volumes N     the volumes among which the requests run (default: 10000)
  --peers N       the size of the cluster that is formed (default: 30)
  --threads N     the I/O threads and volumes of the client (default: 24)
  --disks N       the disks of each of the three peers that serve the client (default: 16)`

/** Covers the minute after which an idle connection is closed, and the search for such ones. */
const idleMs = 80_000
const sampleMs = 10

type Figures = Record<string, number>

const { values: options } = parseArgs({
  options: {
    against: { type: 'string' },
    'build-dir': { type: 'string' },
    // The checkout that a child process measures.
    root: { type: 'string' },
    part: { type: 'string' },
    exports: { type: 'string', default: '200,1000' },
    volumes: { type: 'string', default: '10000' },
    peers: { type: 'string', default: '30' },
    threads: { type: 'string', default: '24' },
    disks: { type: 'string', default: '16' },
  },
})

async function measureForming(demo: DemoCluster, program: string): Promise<Figures> {
  // The first start of a build fills the cache of compiled code, which later ones only read.
  const first = new DemoCluster(program)
  await first.up('--peers', '1', '--disk-size', '64MiB').finally(() => first.down())
  await growTo(demo, Number(options.peers))
  const controls = demo.peers.map(({ pid }) => ({ pid, data_pid: null }))
  return {
    [`forming ${options.peers} peers: seconds of CPU`]: clusterCpuSeconds(demo.peers),
    'forming: of which in the control processes': clusterCpuSeconds(controls),
    'forming: deliveries by gossip': await countLog(demo.peers, 'deltas_applied'),
    'forming: polls': await countLog(demo.peers, 'polls_received'),
  }
}

async function measureClient(demo: DemoCluster, program: string): Promise<Figures> {
  await demo.up('--disks', options.disks, '--disk-size', '256MiB', '--no-volume')
  const client = new WideClient(demo, Number(options.threads), program)
  const residentMib = () => client.status('VmRSS') / 1024
  try {
    await client.join()
    await waitUntilSettled(demo)
    const before = residentMib()
    await client.attach()
    await client.useAll('write -P 1')
    const attached = { mib: residentMib() - before, sockets: client.sockets() }
    await sleep(idleMs)
    return {
      'client: MiB added by its volumes': attached.mib,
      'client: MiB of that when they are idle': residentMib() - before,
      'client: sockets': attached.sockets,
      'client: sockets when idle': client.sockets(),
      ...(await measureRestart(client)),
    }
  } finally {
    await client.stop()
  }
}

async function measureRestart(client: WideClient): Promise<Figures> {
  await client.stop()
  const before = countDials()
  let threads = 0
  const sampler = setInterval(() => {
    threads = Math.max(threads, client.status('Threads'))
  }, sampleMs)
  try {
    await client.restart()
    await client.waitUntilServed()
    // Heads connect to further disks while they already serve.
    for (let sockets = 0; sockets < client.sockets(); await sleep(3_000)) sockets = client.sockets()
  } finally {
    clearInterval(sampler)
  }
  return { 'restart: dials': countDials() - before, 'restart: most threads at once': threads }
}

/**
 * Returns the TCP connections that have been opened in this network namespace. Refused ones are left out,
 * because those are the dials of the other peers to the client before it listens.
 */
function countDials(): number {
  const lines = readFileSync('/proc/net/snmp', 'utf8').match(/^Tcp:.*$/gm)!
  const [names, values] = lines.map(line => line.split(' '))
  const read = (name: string) => Number(values![names!.indexOf(name)])
  return read('ActiveOpens') - read('AttemptFails')
}

function withDemo(part: typeof measureForming) {
  return (program: string) => {
    const demo = new DemoCluster(program)
    return part(demo, program).finally(() => demo.down())
  }
}

async function measureFailovers(program: string): Promise<Figures> {
  const figures: Figures = {}
  for (const count of options.exports.split(','))
    Object.assign(figures, await measureFailover(program, Number(count)))
  return figures
}

const parts = {
  form: withDemo(measureForming),
  client: withDemo(measureClient),
  failover: measureFailovers,
  stalls: measureStalls,
  requests: (program: string) => measureRequests(program, Number(options.volumes)),
  branches: measureBranches,
}

async function measure(root: string): Promise<Figures> {
  const program = join(root, 'bin/shoal')
  const figures: Figures = {}
  for (const [name, part] of Object.entries(parts)) {
    if (options.part !== undefined && options.part !== name) continue
    Object.assign(figures, await part(program))
  }
  // A later failure must not lose the figures of a long run.
  console.error(root, figures)
  return figures
}

/** Runs `measure` in a network namespace of its own, where no other program dials. */
function measureIsolated(root: string): Figures {
  const child = [process.execPath, import.meta.filename, ...process.argv.slice(2), '--root', root]
  const args = ['--net', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh', ...child]
  const stdio = ['ignore', 'pipe', 'inherit'] satisfies StdioOptions
  return JSON.parse(execFileSync('unshare', args, { stdio, encoding: 'utf8' }))
}

function measureRevision(revision: string): Figures {
  const kept = options['build-dir']
  // npm starts a script in the repository, and not where the user is.
  const dir = kept
    ? resolve(process.env.INIT_CWD ?? '', kept)
    : mkdtempSync(join(tmpdir(), 'shoal-'))
  try {
    buildRevision(resolveCommit(revision), dir)
    return measureIsolated(dir)
  } finally {
    if (!kept) rmSync(dir, { recursive: true, force: true })
  }
}

function compare(): void {
  const baseline = options.against === undefined ? {} : measureRevision(options.against)
  const current = measureIsolated(packageRoot)
  console.log(`| | ${options.against ?? 'baseline'} | this build | ratio |\n|---|--:|--:|--:|`)
  for (const [name, value] of Object.entries(current)) {
    const ratio = baseline[name] ? (value / baseline[name]).toFixed(2) : '-'
    console.log(
      `| ${name} | ${baseline[name]?.toFixed(0) ?? '-'} | ${value.toFixed(0)} | ${ratio} |`,
    )
  }
}

if (options.part !== undefined && !(options.part in parts)) {
  console.error(`error: there is no part "${options.part}"\n${usage}`)
  process.exit(2)
}
if (options.root === undefined) compare()
else console.log(JSON.stringify(await measure(options.root)))
