// One of the two real clusters. It owns its processes, its wall clock, and the credentials with which
// the test uses it.
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { SecureContextOptions } from 'node:tls'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { withCertificates } from '../../../src/cli/host-certificates.ts'
import { setClusterKey } from '../../../src/cli/recovery-file.ts'
import { readDemo } from '../../../src/clients/demo/demo-file.ts'
import { findProcesses } from '../../../src/clients/demo/peer-process.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { createPolicy } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { WallClock } from '../../helpers/faults/wall-clock.ts'
import { freeAddress } from '../../helpers/free-address.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

/** The policies of both clusters. */
export const policies = ['two', 'coded']
/** The iSCSI name of the host `client`, which also has a certificate for NBD. */
export const initiator = 'iqn.2026-01.test:client'

const timeout = ['--timeout', '100s']

/** A demo cluster whose peers share one adjustable wall clock. */
export class ClockedSite extends Site {
  readonly name: string
  readonly clock: WallClock
  /** How far the clock is ahead of the real time. */
  clockDays = 0
  /** The recovery file of the current cluster key. */
  recoveryFile = ''
  /** The certificates and the key of the host `client`. */
  tls: SecureContextOptions = {}
  /** The address at which each peer serves NBD with TLS. */
  readonly tlsAddresses = new Map<string, string>()
  /** The secret of the token that is limited to `tenantPrefix`. */
  tenantToken = ''
  #processes: ReturnType<typeof findProcesses>[] = []
  #upArguments: string[] = []
  #keys = 0

  /** Writes the clock's files to `dir`. The peers inherit the clock from the CLI that starts them. */
  constructor(name: string, dir: string) {
    const clock = new WallClock(join(dir, `${name}.clock`))
    const program = join(dir, `${name}.sh`)
    const words = [...clock.prefix, shoalPath].map(word => `'${word.replaceAll("'", "'\\''")}'`)
    writeFileSync(program, `#!/bin/sh\nexec ${words.join(' ')} "$@"\n`, { mode: 0o700 })
    super(program)
    this.name = name
    this.clock = clock
  }

  /** Starts `peers` peers with `disks` disks each, and creates the policies, the key and the hosts. */
  async start(peers: number, disks: number): Promise<void> {
    const counts = ['--peers', `${peers}`, '--disks', `${disks}`]
    // A disk keeps 1/4096 of its size for the cluster state, which outgrows the minimum of 64 KiB.
    this.#upArguments = [...counts, '--disk-size', '1GiB', '--no-volume', ...timeout]
    await this.restart()
    const failure_domain = peers > 1 ? 'peer' : 'disk'
    await createPolicy(this.api, 'two', { copies: 2, failure_domain, pg_count: 2 })
    await createPolicy(this.api, 'coded', { ec: '2+1', failure_domain: 'disk', pg_count: 2 })
    await this.replaceKey(null)
    await this.#createHosts()
    for (const { name } of this.peers) this.tlsAddresses.set(name, await freeAddress())
  }

  async #createHosts(): Promise<void> {
    await until('a CA', async () => (await this.api.call('remote.show')).ca !== null)
    const unset = { networks: null, chap: null, secret: null }
    const dir = join(this.dir, 'client')
    await withCertificates(this.api, 'client', { 'tls-dir': dir }, fields =>
      this.api.call('host.create', {
        body: { name: 'client', initiators: [initiator], ...unset, chap: 'none', ...fields },
      }),
    )
    const [ca, cert, key] = ['ca-cert', 'client-cert', 'client-key'].map(name =>
      readFileSync(join(dir, `${name}.pem`)),
    )
    this.tls = { ca, cert, key }
    const nvme = { name: 'nvme', initiators: ['nqn.2026-01.test:client'], ...unset }
    await this.api.call('host.create', { body: nvme })
  }

  /** Creates a cluster key in place of the one with the ID `replaces`. */
  async replaceKey(replaces: string | null): Promise<void> {
    this.recoveryFile = join(this.dir, `recovery-${++this.#keys}.key`)
    await setClusterKey(this.api, this.recoveryFile, replaces)
  }

  /** Kills all peers at once. */
  async kill(): Promise<void> {
    await this.killAtOnce(...this.peers.map(one => one.name))
    this.#removeClockMemory()
    this.#processes = readDemo(this.dir)!.peers.map(findProcesses)
  }

  /** Starts the peers, and waits until each can confirm its state. */
  async restart(): Promise<void> {
    await this.up(...this.#upArguments)
    this.#processes = readDemo(this.dir)!.peers.map(findProcesses)
    for (const { dir } of this.peers)
      await until('a leader', () => askData(dir, 'state.barrier').then(() => true))
  }

  override async down(): Promise<void> {
    await super.down()
    this.#removeClockMemory()
  }

  /** libfaketime leaves shared memory behind when its process is killed. */
  #removeClockMemory(): void {
    for (const pid of this.peers.flatMap(one => [one.pid, one.data_pid]))
      for (const kind of ['faketime_shm', 'sem.faketime_sem'])
        rmSync(`/dev/shm/${kind}_${pid}`, { force: true })
  }

  /** Asserts that no process has panicked, exited or been replaced since the test started it. */
  assertAlive(): void {
    const { peers } = readDemo(this.dir)!
    for (const { name, dir } of peers) {
      const panic = /^.*panicked.*\n.*/m.exec(readFileSync(peerPaths(dir).dataLog, 'utf8'))
      assert.not(panic, `${name} of site ${this.name} has panicked: ${panic}`)
    }
    assert.equal(peers.map(findProcesses), this.#processes, `a process of ${this.name} has ended`)
  }

  override get api(): ApiClient {
    return this.at(this.entry)
  }

  /** Returns a client for the local socket of a peer. */
  at(peer: string): ApiClient {
    return new ApiClient(peerPaths(this.peer(peer).dir).apiSocket, hangGuardMs)
  }

  /** Returns a client for the remote API, by default with the limited token. */
  remote(token = this.tenantToken): ApiClient {
    const { url, ca_file } = this.peer(this.entry)
    return new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') }, hangGuardMs)
  }

  /** Returns the cluster state with every acknowledged change. */
  async state(): Promise<ClusterState> {
    const { dir } = this.peer(this.entry)
    await askData(dir, 'state.barrier')
    return askData(dir, 'state.get')
  }
}
