// The machines for the tests of services, shares and NVMe exports: a storage peer on the host, two
// guests that serve, and a guest that is their client. Each server needs a kernel of its own for its
// devices and the NVMe target.
import { join } from 'node:path'
import type { Reply } from '../../../src/api/contract.ts'
import { poll } from '../../../src/common/clock.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { type CommandResult, runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { preparePackages } from '../guest.ts'
import { Machine } from '../machine.ts'
import { type GuestProgram, makeProgram } from '../program.ts'
import { GuestNode } from '../shared/node.ts'

const limitMs = 600_000
/** An emulated peer would often miss the default. The other times of a fail-over scale with it. */
const lease = process.env.SHOAL_DATA_LEASE ?? '6s'
const packages = [
  'nfs-ganesha',
  'nfs-ganesha-vfs',
  'samba',
  'samba-vfs-modules',
  'libnss-wrapper',
  'iputils-arping',
  'nvme-cli',
  'smbclient',
]

/** What the tests observe of a service, a share or an NVMe export. */
export type Service = Reply<'service.show'> | Reply<'share.show'> | Reply<'nvme.show'>

/** The guests of a `Rig`. */
export interface RigOptions {
  /** Whether the servers boot systemd. Without it they boot faster, and serve NVMe but no units. */
  hasSystemd?: boolean
  hasClient?: boolean
}

/** Owns the cluster and the guests. */
export class Rig {
  readonly #programs = { p1: shoalPath }
  readonly cluster = new NetCluster({ peers: 1, diskBytes: 2 ** 30, programs: this.#programs })
  n1!: GuestNode
  n2!: GuestNode
  client!: GuestNode
  readonly #hasClient: boolean
  /** The files that a guest with systemd needs. */
  readonly #machine: Machine | undefined
  #program: GuestProgram | undefined

  constructor({ hasSystemd = false, hasClient = true }: RigOptions = {}) {
    this.#hasClient = hasClient
    this.#machine = hasSystemd ? new Machine() : undefined
  }

  /** Starts all machines. The peers run the build in the directory `version`. */
  async up(version = packageRoot): Promise<void> {
    process.env.SHOAL_DATA_LEASE = lease
    preparePackages('curl')
    this.#machine?.prepare()
    this.#program = makeProgram(version)
    this.#programs.p1 = join(version, 'bin/shoal')
    await this.cluster.up()
    const common = {
      SHOAL_VM_PACKAGES: unpackedTree(...packages),
      SHOAL_VM_FUNCTIONS: join(import.meta.dirname, 'functions.sh'),
    }
    const peer = { SHOAL_VM_PROGRAM: this.#program.dir, SHOAL_DATA_LEASE: lease }
    this.n1 = this.#server(1, { ...common, ...peer })
    this.n2 = this.#server(2, { ...common, ...peer })
    this.client = new GuestNode({ ...this.#placeOf(3), env: common })
    const guests = [this.n1, this.n2, ...(this.#hasClient ? [this.client] : [])]
    await Promise.all(guests.map(one => this.boot(one)))
    for (const one of [this.n1, this.n2]) {
      const { token } = await this.api.call('cluster.token', { body: { ttl_ms: limitMs } })
      await one.run(`post cluster/join \\\n'${JSON.stringify({ token, client: true })}'; sync`)
    }
  }

  #placeOf(number: number) {
    return { number, tap: this.cluster.addTap(), dir: this.cluster.dir }
  }

  #server(number: number, env: Record<string, string>): GuestNode {
    const place = this.#placeOf(number)
    if (!this.#machine)
      return new GuestNode({ ...place, env: { ...env, SHOAL_API_REMOTE: 'true' } })
    const own = { SHOAL_VM_FILES: this.#machine.dir, SHOAL_VM_NUMBER: `${number}` }
    return new GuestNode({ ...place, env: { ...env, ...own }, script: 'service-node' })
  }

  async down(): Promise<void> {
    await Promise.all([this.n1, this.n2, this.client].map(one => one?.kill()))
    await this.cluster.down()
    this.#program?.remove()
    this.#machine?.remove()
  }

  async boot(node: GuestNode): Promise<void> {
    await node.boot()
    if (!this.#machine) await node.run('start_fabrics')
  }

  /** Restarts the storage peer with this version, which then also runs the commands. */
  async upgradeStorage(): Promise<void> {
    await this.cluster.stop('p1')
    this.#programs.p1 = shoalPath
    await this.cluster.start('p1')
  }

  get api() {
    return this.cluster.peer('p1').api
  }

  /** Runs a command of the CLI, whose arguments contain no spaces. */
  attempt(command: string): Promise<CommandResult> {
    const options = { limitMs, program: this.#programs.p1 }
    return runShoal([...command.split(' '), '--server', `unix:${this.api.socketPath}`], options)
  }

  /** Like `attempt`, but throws if the command fails, and returns its output. */
  async shoal(command: string): Promise<string> {
    const { code, stdout, stderr } = await this.attempt(command)
    console.log(`$ shoal ${command}\n${stdout}${stderr}`)
    if (code !== 0) throw new Error(`shoal ${command}: exit ${code}\n${stderr}`)
    return stdout
  }

  /** Waits until the service of each volume satisfies `isDone`. */
  async until(volumes: string[], isDone: (service: Service) => boolean): Promise<void> {
    const exports = await this.api.call('export.list')
    for (const name of volumes) {
      const route = exports.some(one => one.volume === name) ? 'nvme.show' : 'share.show'
      // A list does not ask the serving peer for its sessions, which costs it a TLS handshake.
      const show = async () =>
        (await this.api.call('share.list')).find(one => one.volume === name) ??
        (await this.api.call('service.list')).find(one => one.name === name) ??
        this.api.call(route, { params: { name } })
      if (!(await poll(limitMs, 2_000, async () => isDone(await show()) || undefined)))
        throw new Error(`timed out at ${JSON.stringify(await show())}`)
    }
  }

  /** Waits until `node` serves the volumes. */
  servedBy(node: GuestNode, volumes: string[]): Promise<void> {
    return this.until(volumes, one => one.serving_peer === node.name)
  }

  /** Waits until `node` is ready to take the volumes over. */
  standby(node: GuestNode, volumes: string[]): Promise<void> {
    return this.until(volumes, ({ peers }) =>
      peers.some(one => one.name === node.name && one.state === 'standby' && one.error === null),
    )
  }
}
