// A demo cluster for end-to-end tests: real peers, real sockets, files as disks. It is taken down when
// the test file ends, however it ends.

import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { poll } from '../../../src/common/clock.ts'
import { identifyProcess } from '../../../src/common/os/process-identity.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { findFreePorts } from '../../../src/demo/free-port.ts'
import { startPeer, stopPeer } from '../../../src/demo/peer-process.ts'
import type { DemoPeer } from '../../../src/demo/plan.ts'
import { unmountBelow } from '../faults/faulty-disk.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { type Ran, runShoal } from '../run-shoal.ts'
import { apiOf } from './api.ts'
import { isWell } from './health.ts'

const run = promisify(execFile)

export interface PeerInfo {
  name: string
  id: number | null
  /** From the cluster, by a person. */
  removed: boolean
  pid: number | null
  data_pid: number | null
  server: string
  dir: string
}

export interface UpResult {
  dir: string
  peers: PeerInfo[]
  volume: { name: string; size: number; uri: string; device: string | null } | null
}

export interface StatusResult {
  health: 'ok' | 'warn' | 'error'
  reasons: { code: string; message: string; next: string }[]
  peers: { name: string; state: string }[]
  disks: { total: number; in: number }
  volumes: { total: number; degraded: number; blocked: number }
  tasks: { kind: string }[]
}

/** Small disks keep the preparation short; they are written in full before they are used. */
const diskSize = '512MiB'
const pollMs = 200

export class DemoCluster {
  readonly dir: string
  peers: PeerInfo[] = []
  uri = ''
  private readonly strangers: DemoPeer[] = []

  constructor() {
    this.dir = mkdtempSync(join(tmpdir(), 'shoal-e2e-'))
  }

  async up(...args: string[]): Promise<UpResult> {
    const size = args.includes('--disk-size') ? [] : ['--disk-size', diskSize]
    const all = ['demo', 'up', '--dir', this.dir, ...size, ...args, '--json']
    const result = ok(await runShoal(all)) as UpResult
    this.peers = result.peers
    this.uri = result.volume?.uri ?? ''
    return result
  }

  peer(name: string): PeerInfo {
    const found = this.peers.find(one => one.name === name)
    if (!found) throw new Error(`the demo has no peer ${name}`)
    return found
  }

  /** Runs a command against one peer. */
  shoal(peer: string, ...args: string[]): Promise<Ran> {
    return runShoal(args, { env: { SHOAL_SERVER: this.peer(peer).server } })
  }

  /** The same, and it has to succeed; gives what it printed as JSON. */
  async json<T>(peer: string, ...args: string[]): Promise<T> {
    return ok(await this.shoal(peer, ...args, '--json')) as T
  }

  /** `start`, `stop` or `kill`. */
  async act(action: 'start' | 'stop' | 'kill', peer: string): Promise<void> {
    const args = ['demo', action, peer, '--dir', this.dir, '--json']
    const result = ok(await runShoal(args)) as UpResult
    this.peers = result.peers
  }

  /**
   * Sends SIGKILL to both processes of all named peers, then waits until they have exited.
   * `shoal demo kill` handles one peer at a time under a lock, which can take longer than a lease.
   */
  async killAtOnce(...names: string[]): Promise<void> {
    const peers = names.map(name => this.peer(name))
    const pids = peers.flatMap(peer => [peer.pid, peer.data_pid]).filter(pid => pid !== null)
    for (const pid of pids) process.kill(pid, 'SIGKILL')
    const haveExited = () => pids.every(pid => !identifyProcess(pid)) || undefined
    if (!(await poll(hangGuardMs, 10, haveExited))) throw new Error(`${names} did not exit`)
  }

  async status(peer = 'p1'): Promise<StatusResult> {
    return this.json(peer, 'status')
  }

  async waitFor(
    what: string,
    isTrue: (status: StatusResult) => boolean,
    limitMs = hangGuardMs,
    peer = 'p1',
  ): Promise<StatusResult> {
    const end = Date.now() + limitMs
    let last = ''
    while (Date.now() < end) {
      const ran = await this.shoal(peer, 'status', '--json')
      last = ran.stdout + ran.stderr
      if (ran.code === 0) {
        const status = JSON.parse(ran.stdout) as StatusResult
        if (isTrue(status)) return status
      }
      await new Promise(resolve => setTimeout(resolve, pollMs))
    }
    throw new Error(`${what} did not come true within ${limitMs} ms; last status: ${last}`)
  }

  waitHealthy(limitMs = hangGuardMs): Promise<StatusResult> {
    return this.waitFor('health ok', isWell, limitMs)
  }

  /** Until the cluster has one of this code: events are told a moment after what they tell of. */
  async event(code: string, peer = 'p1'): Promise<void> {
    const api = apiOf(this.peer(peer).server)
    const find = async () => (await api.call('event.list')).find(event => event.code === code)
    if (!(await poll(hangGuardMs, pollMs, find))) throw new Error(`no event says ${code}`)
  }

  /** Until what was written has left the logs of these peers, two seconds after the last write. */
  async folded(...peers: string[]): Promise<void> {
    for (const peer of peers.length > 0 ? peers : this.peers.map(one => one.name)) {
      const isFolded = async () => {
        const all = await apiOf(this.peer(peer).server).call('disk.list')
        const own = all.filter(disk => disk.peer === peer)
        return own.every(disk => disk.stats?.memory_dirty === 0) || undefined
      }
      if (!(await poll(hangGuardMs, pollMs, isFolded)))
        throw new Error(`${peer} does not fold its log`)
    }
  }

  /** A peer beside the demo's that runs and belongs to no cluster yet. */
  async stranger(name: string, folder = name): Promise<DemoPeer> {
    const [data_port, gossip_port] = (await findFreePorts(2, systemRandom)) as [number, number]
    const peer = { name, id: null, dir: join(this.dir, folder), data_port, gossip_port }
    this.strangers.push(peer)
    await startPeer(peer)
    return peer
  }

  async down(): Promise<void> {
    await Promise.all(this.strangers.map(stopPeer))
    for (const { dir } of this.strangers) rmSync(dir, { recursive: true, force: true })
    await runShoal(['demo', 'down', '--dir', this.dir])
    // What tests put there is theirs to remove.
    unmountBelow(this.dir)
    rmSync(this.dir, { recursive: true, force: true })
  }
}

function ok(ran: Ran): unknown {
  if (ran.code !== 0) throw new Error(`exit ${ran.code}\n${ran.stdout}\n${ran.stderr}`)
  return JSON.parse(ran.stdout)
}

/** Runs a tool that has to succeed; gives its output. */
export async function tool(command: string, ...args: string[]): Promise<string> {
  try {
    const { stdout } = await run(command, args, { maxBuffer: 2 ** 26, timeout: 180_000 })
    return stdout
  } catch (thrown) {
    const { stderr, stdout, message } = thrown as {
      stderr?: string
      stdout?: string
      message: string
    }
    throw new Error(`${command} ${args.join(' ')}: ${message}\n${stdout ?? ''}\n${stderr ?? ''}`)
  }
}

export interface FioJob {
  uri: string
  rw: string
  /** Extra `--key=value` settings. */
  more?: string[]
}

/** fio through its NBD engine, with verification; throws on any error or mismatch. */
export function fio(job: FioJob): Promise<string> {
  return tool(
    'fio',
    '--name=test',
    '--ioengine=nbd',
    `--uri=${job.uri}`,
    `--rw=${job.rw}`,
    '--randseed=7',
    '--verify=crc32c',
    '--verify_fatal=1',
    '--verify_state_save=0',
    '--output-format=json',
    ...(job.more ?? []),
  )
}
