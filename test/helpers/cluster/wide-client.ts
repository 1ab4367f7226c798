// Runs a client peer with many I/O threads and one volume on each, and reads what its data process uses.
// It starts the peer with the given CLI, so that a benchmark can compare builds.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync, readlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ApiClient } from '../../../src/api/client.ts'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { peerSettings } from '../../../src/clients/demo/plan.ts'
import { makeDir } from '../../../src/common/os/make-dir.ts'
import { readPidFile } from '../../../src/common/os/process-identity.ts'
import { type PeerPaths, peerPaths } from '../../../src/common/paths.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { qemuIo } from '../clients/qemu-io.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { shoalPath } from '../run-shoal.ts'
import { apiOf, createVolume, exportAt, retry, waitUntilServed } from './api.ts'
import type { DemoCluster } from './demo-cluster.ts'

/** A volume of this size has extents on nearly all of 48 disks. */
const volumeBytes = 2 ** 30

/** A client of a demo cluster. Call `stop` before the cluster's `down`. */
export class WideClient {
  /** The NBD export of each volume. */
  readonly uris: string[] = []
  readonly #demo: DemoCluster
  readonly #volumes: string[]
  readonly #program: string
  readonly #paths: PeerPaths
  readonly #api: ApiClient
  #daemon: ChildProcess | undefined

  constructor(demo: DemoCluster, threads: number, program = shoalPath) {
    this.#demo = demo
    this.#volumes = Array.from({ length: threads }, (_, index) => `wide${index}`)
    this.#program = program
    this.#paths = peerPaths(join(demo.dir, 'wide'))
    this.#api = new ApiClient(this.#paths.apiSocket)
  }

  /** Starts the peer for the first time, and joins it to the cluster. */
  async join(): Promise<void> {
    const [data_port = 0, gossip_port = 0] = await findFreePorts(2, systemRandom)
    const { dir, config } = this.#paths
    const settings = peerSettings({ name: 'wide', id: null, dir, data_port, gossip_port })
    await makeDir(dir)
    writeFileSync(
      config,
      settings.replace('io_threads = 1', `io_threads = ${this.#volumes.length}`),
    )
    await this.#start()
    const first = apiOf(this.#demo.peer('p1').server)
    const { token } = await first.call('cluster.token', { body: { ttl_ms: hangGuardMs } })
    await this.#api.call('cluster.join', { body: { token, client: true } })
  }

  /** Creates and exports the volumes. */
  async attach(): Promise<void> {
    for (const name of this.#volumes) {
      await createVolume(apiOf(this.#demo.peer('p1').server), name, volumeBytes)
      this.uris.push((await exportAt(this.#api, name, { limitMs: hangGuardMs })).uri)
    }
    await this.waitUntilServed()
  }

  /** Runs a qemu-io command on 64 scattered blocks of each volume, which every thread needs all disks for. */
  async useAll(command: string): Promise<void> {
    const commands = Array.from({ length: 64 }, (_, at) => `${command} ${at * 16}M 4k`)
    for (const uri of this.uris) await qemuIo(uri, ...commands)
  }

  /** Stops the peer cleanly, and starts it again. */
  async restart(): Promise<void> {
    await this.stop()
    await this.#start()
  }

  async waitUntilServed(): Promise<void> {
    for (const name of this.#volumes) await waitUntilServed(this.#api, name, hangGuardMs)
  }

  async stop(): Promise<void> {
    if (this.#daemon?.kill('SIGTERM')) await once(this.#daemon, 'exit')
  }

  /** Returns a field of the data process's /proc/PID/status, such as `Threads`; 0 if it is down. */
  status(field: 'Threads' | 'VmRSS'): number {
    const pid = readPidFile(this.#paths.dataPid)?.pid
    const text = orEmpty(() => readFileSync(`/proc/${pid}/status`, 'utf8'))
    return Number(new RegExp(`^${field}:\\s*(\\d+)`, 'm').exec(text)?.[1] ?? 0)
  }

  dataPid(): number {
    return readPidFile(this.#paths.dataPid)!.pid
  }

  /** Returns the number of sockets that the data process has open. */
  sockets(): number {
    const dir = `/proc/${this.dataPid()}/fd`
    const targets = readdirSync(dir).map(fd => orEmpty(() => readlinkSync(join(dir, fd))))
    return targets.filter(target => target.startsWith('socket:')).length
  }

  async #start(): Promise<void> {
    const args = ['daemon', 'run', '--dir', this.#paths.dir]
    this.#daemon = spawn(this.#program, args, { stdio: 'ignore' })
    await retry(hangGuardMs, () => this.#api.text('/readyz'))
  }
}

/** The process may exit, or close the descriptor, at any time. */
function orEmpty(read: () => string): string {
  try {
    return read()
  } catch {
    return ''
  }
}
