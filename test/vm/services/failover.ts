// The steps of the tests in which two guests with systemd fail in turn, while clients write to
// their services. The steps continue from each other.
import { suite, type Test } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { DatabaseClient } from '../../helpers/services/database-client.ts'
import { programs } from '../../helpers/services/two-servers.ts'
import type { GuestNode } from '../shared/node.ts'
import { createDatabase, databaseAddress } from './database.ts'
import { ProgramMonitor } from './program-monitor.ts'
import { Rig } from './rig.ts'

type Driver = 'ublk' | 'nbd'

/** Begins a fault of a server, and returns the function that ends it. */
type Fault = (node: GuestNode) => Promise<() => Promise<unknown>>

const signalShoal = (node: GuestNode, signal: string) =>
  node.run(`kill -${signal} $(peer_pid control) $(peer_pid data)`)

const faults: Record<string, Fault> = {
  'a power loss': async node => {
    await node.kill()
    return () => node.boot()
  },
  'a cut link': async node => {
    const setState = (state: string) => tool('ip', 'link', 'set', node.tap, state)
    await setState('down')
    await node.run('write_stale_files')
    return () => setState('up')
  },
  "a hang of both of Shoal's processes": async node => {
    await signalShoal(node, 'STOP')
    await node.run('write_stale_files')
    return () => signalShoal(node, 'CONT')
  },
}

async function until(what: string, isDone: () => boolean): Promise<void> {
  const result = await poll(400_000, 500, () => isDone() || undefined)
  assert.ok(result, `timed out waiting for ${what}`)
}

/** Owns the machines and the clients, and knows which server should be serving. */
class Failover {
  readonly #driver: Driver
  /** Shares need ublk. */
  readonly #shares: string[]
  readonly #rig: Rig
  readonly #database = new DatabaseClient({ host: databaseAddress, timeoutSeconds: 30 })
  #monitor!: ProgramMonitor
  #owner!: GuestNode

  constructor(driver: Driver) {
    this.#driver = driver
    this.#shares = driver === 'ublk' ? ['docs', 'office'] : []
    this.#rig = new Rig({ hasSystemd: true, hasClient: this.#hasShares })
  }

  get #hasShares(): boolean {
    return this.#shares.length > 0
  }

  get #names(): string[] {
    return ['db', ...this.#shares]
  }

  get #standby(): GuestNode {
    return this.#owner === this.#rig.n1 ? this.#rig.n2 : this.#rig.n1
  }

  async up(): Promise<void> {
    const rig = this.#rig
    installedProgram('postgresql-15', `${programs}/initdb`)
    await rig.up()
    rig.cluster.addHost()
    this.#monitor = new ProgramMonitor([rig.n1, rig.n2])
    this.#owner = rig.n1
    await createDatabase(rig)
    await rig.shoal('service set db --serve-on n1')
    if (this.#hasShares) await this.#createShares()
    await this.#database.start()
    await this.#verify('the start')
  }

  async #createShares(): Promise<void> {
    const rig = this.#rig
    const flags = '--size 64MiB --allow 10.77.0.13 --peer n1'
    await rig.shoal(`share create docs --nfs --address 10.77.0.50/24 ${flags}`)
    await rig.shoal(`share create office --smb --address 10.77.0.51/24 ${flags}`)
    const { password } = JSON.parse(await rig.shoal('share user set office alice --json'))
    for (const name of this.#shares) await rig.shoal(`share set ${name} --add-peer n2`)
    const options = `hard,nostrictsync,echo_interval=10,username=alice,password=${password},ip=10.77.0.51`
    await rig.client.run(`mkdir -p /mnt/docs /mnt/office
      echo '10.77.0.50:/docs /mnt/docs nfs4 defaults' >/etc/fstab
      echo '//10.77.0.51/office /mnt/office cifs ${options}' >>/etc/fstab
      eventually mount -a
      in_background docs writer locked /mnt/docs/records
      in_background office writer unlocked /mnt/office/records`)
  }

  async down(): Promise<void> {
    this.#database.stop()
    await this.#rig.down()
  }

  /** Lets `fault` hit the serving guest, and ends the fault once the other one serves all clients. */
  async failOver(event: string, fault: Fault): Promise<void> {
    await this.#rig.standby(this.#standby, this.#names)
    const repair = await fault(this.#owner)
    this.#owner = this.#standby
    try {
      await this.#verify(event)
      const { reasons } = await this.#rig.api.call('status.show')
      assert.ok(reasons.some(one => one.code === 'service_degraded'))
    } finally {
      await repair()
    }
    await this.#rig.standby(this.#standby, this.#names)
    await this.#standby.run('eventually has_no_device; eventually stale_writes_have_failed')
    await this.#verify('the return of the other server')
  }

  /** Moves everything, so that it is read from the volumes again, and compares the shares' files. */
  async moveAndCompare(): Promise<void> {
    const rig = this.#rig
    this.#owner = this.#standby
    for (const name of this.#names)
      await rig.shoal(
        `${name === 'db' ? 'service' : 'share'} set ${name} --serve-on ${this.#owner.name}`,
      )
    await this.#verify('a planned move')
    await this.#owner.run('has_no_stale_file')
    for (const name of this.#shares)
      await rig.client.run(`finish ${name}; umount /mnt/${name}; mount /mnt/${name}
        has_records /mnt/${name}/records ${name}`)
  }

  /** Checks that only the owner serves, that all clients continue, and that the database has every row. */
  async #verify(event: string): Promise<void> {
    const [rig, monitor, database] = [this.#rig, this.#monitor, this.#database]
    await rig.servedBy(this.#owner, this.#names)
    const { writes } = database
    await until('acknowledged rows', () => database.writes > writes + 10)
    await database.verify()
    const pause = Math.round(database.takePauseMs() / 1_000)
    console.log(`${event}: ${database.writes} rows so far, with a pause of ${pause} s`)
    const loads = this.#shares.join(' ')
    if (this.#hasShares) await rig.client.run(`continues ${loads}; report ${loads}`)
    await this.#owner.run(
      `check test "$(grep -c ^/dev/${this.#driver} /proc/mounts)" = ${this.#names.length}`,
    )
    const servers = this.#hasShares ? ['ganesha.nfsd', 'postgres', 'smbd'] : ['postgres']
    assert.equal(monitor.programsOn(this.#owner), servers)
    assert.equal(monitor.programsOn(this.#standby), [])
    // The successor of a file server does not wait for the end of the fenced one (rule S8).
    assert.not(monitor.ranTwice.has('postgres'), 'PostgreSQL has run on both servers')
    console.log(`file servers that have overlapped: ${[...monitor.ranTwice].join() || 'none'}`)
  }
}

/** Returns the suite. The guests' kernel must make Shoal choose `driver`. */
export function failoverSuite(driver: Driver): Test {
  const test = suite(`failover on ${driver} devices`)
  const failover = new Failover(driver)
  before(test, () => failover.up())
  test.after(() => failover.down())
  for (const [event, fault] of Object.entries(faults))
    test(`the other server takes over after ${event}`, () => failover.failOver(event, fault))
  test('after a planned move, the volumes have every acknowledged write and no fenced one', () =>
    failover.moveAndCompare())
  return test
}
