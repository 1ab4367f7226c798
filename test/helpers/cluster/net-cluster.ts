// Runs a cluster whose peers each have a network namespace, connected by bridges. Tests partition
// it with iptables rules, in one direction or both. It needs root, and cleans up when the test
// process exits.

import { execFileSync, spawn } from 'node:child_process'
import { closeSync, mkdirSync, mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ApiClient } from '../../../src/api/client.ts'
import { poll } from '../../../src/common/clock.ts'
import { envName } from '../../../src/common/config.ts'
import {
  isAlive,
  type ProcessIdentity,
  readPidFile,
  signalProcess,
} from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { DiskClass } from '../../../src/data/state.ts'
import { votersWanted } from '../../../src/services/cluster/membership/voters.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { shoalPath } from '../run-shoal.ts'
import { sleep } from '../sleep.ts'
import { apiOf, retry } from './api.ts'
import { isHealthy } from './health.ts'
import { bridgesOf, clearStaleRuns, tagOf } from './stale-runs.ts'

const defaultDiskBytes = 512 * 2 ** 20
const dataPort = 7440
const gossipPort = 7441
const hostAddress = '10.77.0.253'

/** A peer of a `NetCluster`. */
export interface NetPeer {
  name: string
  dir: string
  namespace: string
  address: string
  api: ApiClient
}

/** The configuration of a `NetCluster`. Its peers are named p1, p2 and so on. */
export interface NetOptions {
  peers: number
  /** Number of PGs in the policy "default". With few PGs, a resync finishes sooner. */
  groups?: number
  diskBytes?: number
  /** Peers that get no disk. */
  diskless?: string[]
  /** The diskless peer that joins as a witness. */
  witness?: string
  diskClass?: DiskClass
  /** The policy's `min_in_sync`; by default, one less than the number of replicas. */
  minInSync?: number
  /** If false, a peer that fails repeatedly is resynced without a backoff. */
  resyncBackoff?: boolean
  /** A wrapper command for each peer, such as `faketime`. */
  prefix?: string[]
  /** The number of switches, 1 to 3. Interface ethN is in the subnet 10.(77 + N).0.0/24. */
  networks?: number
  /** Peer pN lacks network N - 1, so that three networks are the cables between three peers. */
  isMesh?: boolean
  /** The zone of each peer that has one. */
  zones?: Record<string, string>
  /** Whether the test creates the policy "default" itself. */
  hasOwnPolicy?: boolean
  /** The setting `data.lease`. */
  lease?: string
  /** The executable of each peer that does not run this checkout. */
  programs?: Record<string, string>
}

/** A cluster whose network a test can partition. */
export class NetCluster {
  readonly dir = mkdtempSync(join(tmpdir(), `shoal-net-${process.pid}-`))
  readonly peers: NetPeer[] = []
  readonly #tag = tagOf(process.pid)
  readonly #taps: string[] = []
  readonly #prefix: string[]
  readonly #options: NetOptions

  constructor(options: NetOptions) {
    this.#options = options
    this.#prefix = options.prefix ?? []
    process.once('exit', () => this.#clean())
    for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => process.exit(1))
  }

  /** Creates the cluster with its disks and the policy "default", and waits for all voters. */
  async up(): Promise<void> {
    clearStaleRuns()
    for (const bridge of this.#bridges) {
      ip('link', 'add', bridge, 'type', 'bridge')
      ip('link', 'set', bridge, 'up')
    }
    const names = Array.from({ length: this.#options.peers }, (_, at) => `p${at + 1}`)
    await Promise.all(names.map(name => this.addPeer(name)))
    const [first, ...others] = this.peers as [NetPeer, ...NetPeer[]]
    await first.api.call('cluster.init', { body: { name: 'net' } })
    for (const peer of others) await this.join(peer)
    const withDisk = this.peers.filter(({ name }) => !this.diskless.includes(name))
    for (const peer of withDisk) await this.addDisk(peer)
    await this.#createPolicy(withDisk.length)
    await this.#waitForVoters(votersWanted(this.peers.length))
  }

  /** Starts a peer that does not belong to any cluster yet. */
  async addPeer(name: string): Promise<NetPeer> {
    const number = Number(name.slice(1))
    const dir = join(this.dir, name)
    const namespace = `${this.#tag}-${name}`
    const address = `10.77.0.${number}`
    const api = apiOf(peerPaths(dir).apiSocket)
    const peer = { name, dir, namespace, address, api }
    this.peers.push(peer)
    this.#connect(peer)
    mkdirSync(peerPaths(dir).logDir, { recursive: true })
    mkdirSync(peerPaths(dir).diskDir, { recursive: true })
    writeFileSync(peerPaths(dir).config, settings(peer, this.#options))
    await this.start(name)
    return peer
  }

  /** Connects a tap device for a guest to the bridge, and returns its name. */
  addTap(): string {
    const tap = `${this.#tag}t${this.#taps.length}`
    this.#taps.push(tap)
    ip('tuntap', 'add', 'dev', tap, 'mode', 'tap')
    ip('link', 'set', tap, 'master', this.#tag, 'up')
    return tap
  }

  /** Gives the test's own process an address on the first switch, and returns it. */
  addHost(): string {
    ip('address', 'add', `${hostAddress}/24`, 'dev', this.#tag)
    return hostAddress
  }

  /** Drops all packets between a peer and the address of `addHost`. */
  cutHost(name: string): void {
    inside(this.peer(name), 'iptables', '-w', '-A', 'INPUT', '-s', hostAddress, '-j', 'DROP')
    inside(this.peer(name), 'iptables', '-w', '-A', 'OUTPUT', '-d', hostAddress, '-j', 'DROP')
  }

  /** Kills a peer and deletes its namespace and directory, without removing it from the cluster. */
  async dropPeer(name: string): Promise<void> {
    await this.kill(name)
    const peer = this.peer(name)
    this.peers.splice(this.peers.indexOf(peer), 1)
    ip('netns', 'del', peer.namespace)
    rmSync(peer.dir, { recursive: true, force: true })
  }

  /**
   * Restarts a peer at a new address. `seek` lists further addresses at which to look for peers.
   */
  async move(name: string, address: string, seek: readonly string[] = []): Promise<void> {
    await this.stop(name)
    const peer = this.peer(name)
    ip('-n', peer.namespace, 'address', 'flush', 'dev', 'eth0')
    ip('-n', peer.namespace, 'address', 'add', `${address}/24`, 'dev', 'eth0')
    peer.address = address
    writeFileSync(peerPaths(peer.dir).config, settings(peer, this.#options, seek))
    await this.start(name)
  }

  async join(peer: NetPeer, through = this.peers[0]!): Promise<void> {
    const request = async () => {
      const { token } = await through.api.call('cluster.token', { body: { ttl_ms: 600_000 } })
      return peer.api.call('cluster.join', {
        body: { token, witness: peer.name === this.#options.witness },
      })
    }
    await retry(hangGuardMs, request)
  }

  async addDisk({ api, dir }: NetPeer, name = 'disk1'): Promise<void> {
    const path = join(peerPaths(dir).diskDir, name)
    const size = this.#options.diskBytes ?? defaultDiskBytes
    const body = { path, size, class: this.#options.diskClass ?? null, wipe: false, reserve: true }
    await retry(hangGuardMs, () => api.call('disk.add', { body }))
  }

  async #createPolicy(disks: number): Promise<void> {
    const { api } = this.peers[0]!
    const listDisks = () => retry(hangGuardMs, () => api.call('disk.list'))
    await poll(hangGuardMs, 100, async () => (await listDisks()).length >= disks || undefined)
    if (this.#options.hasOwnPolicy) return
    const copies = Math.min(3, disks)
    const min_in_sync = this.#options.minInSync ?? Math.max(1, copies - 1)
    const shape = { copies, min_in_sync, failure_domain: 'peer' } as const
    const body = { name: 'default', ...shape, class: null, pg_count: this.#options.groups ?? 8 }
    await retry(hangGuardMs, () => api.call('policy.create', { body: { ...body, dry_run: false } }))
  }

  peer(name: string): NetPeer {
    return this.peers.find(one => one.name === name)!
  }

  get names(): string[] {
    return this.peers.map(peer => peer.name)
  }

  get diskless(): string[] {
    return this.#options.diskless ?? []
  }

  /** Starts a peer and waits until it is ready. */
  async start(name: string, prefix: string[] = this.#prefix): Promise<void> {
    const { dir, namespace, api } = this.peer(name)
    const log = openSync(peerPaths(dir).controlLog, 'a')
    const program = this.#options.programs?.[name] ?? shoalPath
    const inside = ['netns', 'exec', namespace, ...prefix, program, 'daemon', 'run', '--dir', dir]
    const noBackoff = this.#options.resyncBackoff === false && {
      [envName('reconcile.resync_backoff_max')]: '0s',
    }
    const env = { ...process.env, ...noBackoff, [envName('docker.enabled')]: 'false' }
    spawn('ip', inside, { env, stdio: ['ignore', log, log], detached: true }).unref()
    closeSync(log)
    await retry(hangGuardMs, () => api.text('/readyz'))
  }

  /** Sends SIGKILL to both processes of a peer, or only to `part`, and waits for the exit. */
  async kill(name: string, part?: 'data' | 'control'): Promise<void> {
    const running = this.#processes(name)
    // Kill the control process first, because it would restart the data process.
    const targets = part ? [running[part]] : [running.control, running.data]
    for (const one of targets) if (one) signalProcess(one, 'SIGKILL')
    await waitForExit(targets)
  }

  async stop(name: string): Promise<void> {
    const { control, data } = this.#processes(name)
    if (control) signalProcess(control, 'SIGTERM')
    await waitForExit([control, data])
  }

  /** Waits until both processes of a peer have ended. */
  waitForExit(name: string): Promise<void> {
    return waitForExit(Object.values(this.#processes(name)))
  }

  pids(name: string): { control: number | null; data: number | null } {
    const { control, data } = this.#processes(name)
    return { control: control?.pid ?? null, data: data?.pid ?? null }
  }

  #processes(name: string) {
    const { controlPid, dataPid } = peerPaths(this.peer(name).dir)
    return { control: readPidFile(controlPid), data: readPidFile(dataPid) }
  }

  /** Drops all packets that `from` sends to `to`. */
  cut(from: string | string[], to: string): void {
    const peers = [from].flat().map(name => this.peer(name))
    const sources = this.#bridges.flatMap((_, at) => peers.map(peer => addressIn(at, peer)))
    const rule = ['-s', sources.join(), '-j', 'DROP']
    inside(this.peer(to), 'iptables', '-w', '-A', 'INPUT', ...rule)
  }

  /** Answers every TCP packet that `from` sends to `to` with a reset, as a firewall may. */
  refuse(from: string, to: string): void {
    const rule = ['-p', 'tcp', '-s', this.peer(from).address, '-j', 'REJECT']
    inside(this.peer(to), 'iptables', '-w', '-A', 'INPUT', ...rule, '--reject-with', 'tcp-reset')
  }

  cutBoth(one: string, other: string): void {
    this.cut(one, other)
    this.cut(other, one)
  }

  /** Cuts every link between the two sets of peers, in both directions. */
  split(one: string[], other: string[]): void {
    if (one.length === 0 || other.length === 0) return
    // Each peer loses the whole other side at once. On a loaded machine, a command per link takes
    // longer than a lease, and the peers would seem to fail one by one.
    for (const here of one) this.cut(other, here)
    for (const there of other) this.cut(one, there)
  }

  /** Sets the MTU of a peer's interface and of its bridge port, which silently drops larger frames. */
  setMtu(name: string, own: number, port = own): void {
    const { namespace } = this.peer(name)
    // Segmentation offload would let oversized frames pass.
    ip('-n', namespace, 'link', 'set', 'eth0', 'mtu', `${own}`, 'gso_max_segs', '1')
    ip('link', 'set', this.switchPort(name), 'mtu', `${port}`)
  }

  /** Returns the name of the bridge port to which a peer is connected. */
  switchPort(name: string, network = 0): string {
    return `${this.#bridges[network]}v${name.slice(1)}`
  }

  /** Plugs a peer into the first switch again, after its port was moved. */
  reconnect(name: string): void {
    ip('link', 'set', this.switchPort(name), 'master', this.#tag)
  }

  /** Returns the bytes that a peer has sent into a network. */
  sentBytes(name: string, network: number): number {
    const counter = `/sys/class/net/eth${network}/statistics/tx_bytes`
    return Number(execFileSync('ip', ['netns', 'exec', this.peer(name).namespace, 'cat', counter]))
  }

  /** Restores all links. */
  heal(): void {
    for (const peer of this.peers) inside(peer, 'iptables', '-w', '-F')
  }

  /** Waits until the peer `at` reports that the cluster is healthy. */
  async waitHealthy(limitMs: number, at = this.names[0]!): Promise<void> {
    const { api } = this.peer(at)
    const end = Date.now() + limitMs
    for (;;) {
      const status = await retry(limitMs, () => api.call('status.show'))
      if (isHealthy(status)) return
      if (Date.now() > end)
        throw new Error(`not healthy after ${limitMs} ms: ${JSON.stringify(status)}`)
      await sleep(200)
    }
  }

  /** Waits for `count` voters. Until then, killing one peer could remove the only voter. */
  async #waitForVoters(count: number): Promise<void> {
    const { api } = this.peers[0]!
    for (const end = Date.now() + hangGuardMs; ; await sleep(100)) {
      const { voters } = await retry(hangGuardMs, () => api.call('cluster.show'))
      if (voters.length === count) return
      if (Date.now() > end)
        throw new Error(`only ${voters.join(', ')} vote after ${hangGuardMs} ms`)
    }
  }

  /** Returns the peers with an out-of-sync replica of the volume, according to the peer `at`. */
  async outOfSync(volume: string, at: string): Promise<string[]> {
    const { api } = this.peer(at)
    const request = { params: { name: volume } }
    const { groups } = await retry(hangGuardMs, () => api.call('volume.layout', request))
    const disks = await retry(hangGuardMs, () => api.call('disk.list'))
    const isOut = (id: number) =>
      groups.some(group => group.disks.includes(id) && !group.in_sync.includes(id))
    return disks.filter(disk => isOut(disk.id)).map(disk => disk.peer)
  }

  /** Waits until the peer `at` knows a leader, and returns the leader's name. */
  async leader(at = this.names[0]!): Promise<string> {
    for (;;) {
      const { leader } = await retry(hangGuardMs, () => this.peer(at).api.call('cluster.show'))
      if (leader) return leader
      await sleep(100)
    }
  }

  async down(): Promise<void> {
    await Promise.all(this.names.map(name => this.kill(name)))
    this.#clean()
  }

  get #bridges(): string[] {
    return bridgesOf(this.#tag).slice(0, this.#options.networks ?? 1)
  }

  #connect(peer: NetPeer): void {
    const { name, namespace } = peer
    ip('netns', 'add', namespace)
    ip('-n', namespace, 'link', 'set', 'lo', 'up')
    for (const [network, bridge] of this.#bridges.entries()) {
      if (this.#options.isMesh && name === `p${network + 1}`) continue
      const [port, device] = [this.switchPort(name, network), `eth${network}`]
      // The kernel may not have destroyed the namespaces of this process's previous cluster yet.
      ignoreErrors(() => ip('link', 'del', port))
      ip('link', 'add', port, 'type', 'veth', 'peer', 'name', device, 'netns', namespace)
      ip('link', 'set', port, 'master', bridge, 'up')
      ip('-n', namespace, 'address', 'add', `${addressIn(network, peer)}/24`, 'dev', device)
      ip('-n', namespace, 'link', 'set', device, 'up')
      if (this.#options.isMesh) routeToNowhere(namespace, network)
    }
  }

  #clean(): void {
    for (const name of this.names) {
      const { control, data } = this.#processes(name)
      for (const one of [control, data]) if (one) signalProcess(one, 'SIGKILL')
    }
    for (const { namespace } of this.peers.splice(0))
      ignoreErrors(() => ip('netns', 'del', namespace))
    for (const link of [...this.#taps, ...this.#bridges])
      ignoreErrors(() => ip('link', 'del', link))
    rmSync(this.dir, { recursive: true, force: true })
  }
}

function addressIn(network: number, { name, address }: NetPeer): string {
  return network === 0 ? address : `10.${77 + network}.0.${name.slice(1)}`
}

/** Sets a default route whose gateway drops everything. */
function routeToNowhere(namespace: string, network: number): void {
  const gateway = [`10.${77 + network}.0.254`, 'dev', `eth${network}`]
  ip('-n', namespace, 'neighbour', 'add', ...gateway, 'lladdr', '02:00:00:00:00:fe')
  ip('-n', namespace, 'route', 'replace', 'default', 'via', ...gateway)
}

function settings(peer: NetPeer, options: NetOptions, seek: readonly string[] = []): string {
  const { name } = peer
  const address = (options.networks ?? 1) > 1 ? '0.0.0.0' : peer.address
  return [
    '[peer]',
    `name = "${name}"`,
    `zone = "${options.zones?.[name] ?? ''}"`,
    '[net]',
    `listen = "${address}:${dataPort}"`,
    `seek = ${JSON.stringify(seek.map(one => `${one}:${dataPort}`))}`,
    '[gossip]',
    `listen = "${address}:${gossipPort}"`,
    '[data]',
    'io_threads = 1',
    'memory = "128MiB"',
    ...(options.lease ? [`lease = "${options.lease}"`] : []),
    '',
  ].join('\n')
}

function ip(...args: string[]): void {
  execFileSync('ip', args, { stdio: ['ignore', 'ignore', 'pipe'] })
}

function inside({ namespace }: NetPeer, ...command: string[]): void {
  ip('netns', 'exec', namespace, ...command)
}

async function waitForExit(processes: (ProcessIdentity | undefined)[]): Promise<void> {
  while (processes.some(one => one !== undefined && isAlive(one))) await sleep(20)
}

/** Ignores errors during cleanup, since the resource may already be gone. */
function ignoreErrors(act: () => void): void {
  try {
    act()
  } catch {}
}
